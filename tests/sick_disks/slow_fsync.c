/* Makes fsync slow or the date wrong, in a process that loads this library with LD_PRELOAD.
 *
 * FSYNC_DELAY_FILE names a file that holds a delay in seconds, which may be "inf". The file is read
 * again while a call waits, so removing it ends a hang.
 *
 * CLOCK_AHEAD_FILE names a file whose first eight bytes are the seconds by which the date is ahead.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define STEP_US 100000

static double delay_s(void) {
    const char *path = getenv("FSYNC_DELAY_FILE");
    FILE *file = path ? fopen(path, "re") : NULL;
    double seconds = 0;
    if (file) {
        if (fscanf(file, "%lf", &seconds) != 1) seconds = 0;
        fclose(file);
    }
    return seconds;
}

static int after_delay(long call, int descriptor) {
    for (double waited_us = 0; waited_us < delay_s() * 1e6; waited_us += STEP_US) usleep(STEP_US);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return after_delay(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return after_delay(SYS_fdatasync, descriptor); }

static int64_t ahead_s(void) {
    static volatile int64_t *shared;
    const char *path = shared ? NULL : getenv("CLOCK_AHEAD_FILE");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file >= 0) {
        shared = mmap(NULL, sizeof *shared, PROT_READ, MAP_SHARED, file, 0);
        close(file);
    }
    return shared ? *shared : 0;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += ahead_s();
    return result;
}

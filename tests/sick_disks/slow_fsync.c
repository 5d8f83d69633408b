/* Makes fsync slow, or lets it hang, in a process that loads this library with LD_PRELOAD.
 *
 * FSYNC_DELAY_FILE names a file that holds a delay in seconds, which may be "inf". The file is read
 * again while a call waits, so removing it ends a hang.
 */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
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

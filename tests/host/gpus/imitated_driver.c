// An imitation of NVIDIA's management library (NVML) and of the start of CUDA's driver.
//
// A GPU is a file, and a process holds N MiB of it by locking N bytes. The kernel thus frees the
// memory of a process that ends, and reports who holds what. Files in FOLDER/faults break a GPU.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

typedef unsigned long long big;
typedef struct { unsigned pid; big bytes; unsigned gpu_instance, compute_instance; } Process;
enum { INVALID = 2, NOT_SUPPORTED = 3, TOO_SMALL = 7, LOST = 15, PROCESSES_MAX = 64 };
enum { NO_MEMORY = 2, NO_DEVICE = 100, OS_CALL_FAILED = 304 };

static unsigned minors[] = {MINORS};
static const unsigned count = sizeof minors / sizeof *minors;

// Returns the number in the file that sets a fault, or 0 if there is none.
static long fault(unsigned minor, const char *name) {
    char path[4096];
    long value = 0;
    snprintf(path, sizeof path, FOLDER "/faults/%s-%u", name, minor);
    FILE *file = fopen(path, "r");
    if (file) {
        if (fscanf(file, "%ld", &value) != 1) value = 0;
        fclose(file);
    }
    return value;
}

// Lists the processes that hold a range of a GPU's memory, and returns their new number.
static unsigned holders(int file, long from, long to, Process *found, unsigned number) {
    struct flock lock = {.l_type = F_WRLCK, .l_start = from, .l_len = to - from};
    if (from >= to || number == PROCESSES_MAX) return number;
    if (fcntl(file, F_GETLK, &lock) || lock.l_type == F_UNLCK) return number;
    found[number] = (Process){lock.l_pid, (big)lock.l_len << 20};
    number = holders(file, from, lock.l_start, found, number + 1);
    return holders(file, lock.l_start + lock.l_len, to, found, number);
}

static unsigned processes_of(unsigned minor, Process *found) {
    char path[4096];
    snprintf(path, sizeof path, FOLDER "/dev/nvidia%u", minor);
    int file = open(path, O_RDWR);
    unsigned number = holders(file, 0, MEMORY_MB, found, 0);
    close(file);
    return number;
}

static int state_of(unsigned *gpu) {
    while (fault(*gpu, "hung")) usleep(10000);
    return fault(*gpu, "lost") ? LOST : 0;
}

int nvmlInitWithFlags(unsigned flags) { return 0; }
const char *nvmlErrorString(int code) { return "an imitated error"; }
int nvmlDeviceGetCount_v2(unsigned *to) { *to = count; return 0; }
int nvmlDeviceGetMinorNumber(unsigned *gpu, unsigned *to) { *to = *gpu; return 0; }
int nvmlDeviceGetName(unsigned *gpu, char *to, unsigned size) { strcpy(to, "Imitated"); return 0; }
int nvmlDeviceGetPowerUsage(unsigned *gpu, unsigned *to) { *to = 75000; return 0; }
int nvmlDeviceGetTemperature(unsigned *gpu, int sensor, unsigned *to) { *to = 35; return 0; }

int nvmlDeviceGetHandleByIndex_v2(unsigned index, unsigned **to) {
    *to = minors + index;
    return index < count ? state_of(*to) : INVALID;
}

int nvmlDeviceGetUUID(unsigned *gpu, char *to, unsigned size) {
    snprintf(to, size, "GPU-%08u-0000-0000-0000-000000000000", *gpu);
    return 0;
}

int nvmlDeviceGetMigMode(unsigned *gpu, unsigned *now, unsigned *next) {
    *now = *next = fault(*gpu, "mig");
    return *now ? 0 : NOT_SUPPORTED;
}

int nvmlDeviceGetMemoryInfo(unsigned *gpu, big *to) {
    Process found[PROCESSES_MAX];
    to[0] = (big)MEMORY_MB << 20;
    to[2] = 0;
    for (unsigned left = processes_of(*gpu, found); left--;) to[2] += found[left].bytes;
    to[1] = to[0] - to[2];
    return state_of(gpu);
}

int nvmlDeviceGetComputeRunningProcesses_v3(unsigned *gpu, unsigned *room, Process *to) {
    Process found[PROCESSES_MAX];
    unsigned number = processes_of(*gpu, found), has_room = number <= *room;
    if (fault(*gpu, "anonymous")) return NOT_SUPPORTED;
    if (has_room && number) memcpy(to, found, number * sizeof *found);
    *room = number;
    return has_room ? 0 : TOO_SMALL;
}

int nvmlDeviceGetUtilizationRates(unsigned *gpu, unsigned *to) {
    Process found[PROCESSES_MAX];
    to[0] = to[1] = processes_of(*gpu, found) ? 100 : 0;
    return 0;
}

int nvmlDeviceGetTotalEnergyConsumption(unsigned *gpu, big *to) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    *to = 75000ULL * now.tv_sec + 75ULL * now.tv_nsec / 1000000;
    return 0;
}

int nvmlDeviceGetTotalEccErrors(unsigned *gpu, int kind, int counter, big *to) {
    *to = fault(*gpu, "errors");
    return 0;
}

static int card = -1;

static int open_device(const char *name) {
    char path[4096];
    const char *folder = access("/dev/nvidiactl", F_OK) ? FOLDER "/dev" : "/dev";
    snprintf(path, sizeof path, "%s/nvidia%s", folder, name);
    return open(path, O_RDWR | O_CLOEXEC);
}

// Opens the first visible GPU, listens on a socket and names its thread, as the real driver does.
int cuInit(unsigned flags) {
    const char *visible = getenv("CUDA_VISIBLE_DEVICES");
    struct sockaddr_un address = {AF_UNIX};
    unsigned minor = minors[0];
    char text[64];
    if (visible && sscanf(visible, "GPU-%u", &minor) != 1) return NO_DEVICE;
    snprintf(text, sizeof text, "%u", minor);
    if (open_device("ctl") < 0 || open_device("-uvm") < 0) return NO_DEVICE;
    if ((card = open_device(text)) < 0) return NO_DEVICE;
    if (fault(minor, "cuda")) return fault(minor, "cuda");
    snprintf(address.sun_path + 1, 64, "cuda-uvmfd-%ld-%d", (long)time(0), getpid());
    int server = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);
    if (bind(server, (void *)&address, sizeof address) || listen(server, 1)) return OS_CALL_FAILED;
    snprintf(text, sizeof text, "/proc/self/task/%d/comm", gettid());
    return write(open(text, O_WRONLY | O_CLOEXEC | O_TRUNC), "cuda", 4) == 4 ? 0 : OS_CALL_FAILED;
}

int cuDevicePrimaryCtxRetain(void **context, int device) { return 0; }
int cuGetErrorString(int code, const char **to) { *to = "an imitated error"; return 0; }

int cuMemAlloc_v2(void **place, size_t bytes) {
    for (long at = 0, size = bytes >> 20; at + size <= MEMORY_MB; at += 64) {
        struct flock lock = {.l_type = F_WRLCK, .l_start = at, .l_len = size};
        if (!fcntl(card, F_SETLK, &lock)) return 0;
    }
    return NO_MEMORY;
}

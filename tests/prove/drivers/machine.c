// Preloaded into a broker, to give it a wrong wall clock and a slow disk. The file that PROVE_MACHINE names holds a
// `struct machine`, which `prove` changes while the broker runs.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile struct machine {
    int64_t clock_ahead_seconds;
    int64_t sync_delay_ms;
} *machine;

static int (*real_clock_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void map_machine(void) {
    const char *path = getenv("PROVE_MACHINE");
    int file = path ? open(path, O_RDONLY) : -1;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    machine = mmap(NULL, sizeof *machine, PROT_READ, MAP_SHARED, file, 0);
    if (machine == MAP_FAILED) abort();
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!machine) return syscall(SYS_clock_gettime, clock, time);
    int result = real_clock_gettime(clock, time);
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) time->tv_sec += machine->clock_ahead_seconds;
    return result;
}

static int delayed(long call, int file) {
    if (machine->sync_delay_ms) usleep(machine->sync_delay_ms * 1000);
    return syscall(call, file);
}

int fsync(int file) { return delayed(SYS_fsync, file); }
int fdatasync(int file) { return delayed(SYS_fdatasync, file); }
int syncfs(int file) { return delayed(SYS_syncfs, file); }

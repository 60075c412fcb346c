// Preloaded into servers, to make their disk look like another one. disk.rs compiles it with these macros:
//
//   SYNC_DELAY_US   each fsync, fdatasync and syncfs takes this much longer
//   AS_XFS          1 if fstatfs reports XFS, where a broker must not use syncfs
//
// A broker calls syncfs and fstatfs without the C library. So a seccomp filter turns these two calls into a signal,
// whose handler makes the call. No other system call is stopped.
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/magic.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

#if defined(__x86_64__)
#define FIRST_ARGUMENT gregs[REG_RDI]
#define SECOND_ARGUMENT gregs[REG_RSI]
#define RESULT gregs[REG_RAX]
#elif defined(__aarch64__)
#define FIRST_ARGUMENT regs[0]
#define SECOND_ARGUMENT regs[1]
#define RESULT regs[0]
#else
#error "only x86-64 and AArch64 are supported"
#endif

// The filter allows a call with this third argument, which neither call uses.
#define FROM_HANDLER 0x7469646cL

static long delayed(long call, int file) {
    struct timespec left = {.tv_nsec = SYNC_DELAY_US * 1000L};
    while (SYNC_DELAY_US > 0 && nanosleep(&left, &left) != 0 && errno == EINTR) {}
    return syscall(call, file, 0L, FROM_HANDLER);
}

int fsync(int file) { return delayed(SYS_fsync, file); }
int fdatasync(int file) { return delayed(SYS_fdatasync, file); }

static long describe_file_system(int file, struct statfs *found) {
    long result = syscall(SYS_fstatfs, file, found, FROM_HANDLER);
    if (result == 0) found->f_type = XFS_SUPER_MAGIC;
    return result;
}

static void handle(int signal, siginfo_t *call, void *context) {
    (void)signal;
    mcontext_t *registers = &((ucontext_t *)context)->uc_mcontext;
    int errno_before = errno;
    long result;
    if (call->si_syscall == SYS_fstatfs) {
        result = describe_file_system(registers->FIRST_ARGUMENT, (struct statfs *)registers->SECOND_ARGUMENT);
    } else if (AS_XFS) {
        // The figures would not be those of a broker without syncfs.
        static const char message[] = "the server called syncfs although its file system looks like XFS\n";
        _exit(write(STDERR_FILENO, message, sizeof message - 1) < 0 ? 2 : 1);
    } else {
        result = delayed(SYS_syncfs, registers->FIRST_ARGUMENT);
    }
    registers->RESULT = result < 0 ? -errno : result;
    errno = errno_before;
}

__attribute__((constructor)) static void install(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_syncfs, 1, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fstatfs, AS_XFS ? 0 : 3, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[2])),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, FROM_HANDLER, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {.len = sizeof steps / sizeof *steps, .filter = steps};
    struct sigaction action = {.sa_sigaction = handle, .sa_flags = SA_SIGINFO};
    if (sigaction(SIGSYS, &action, NULL) != 0 || prctl(PR_SET_NO_NEW_PRIVS, 1L, 0L, 0L, 0L) != 0) abort();
    // Without SPEC_ALLOW, kernels before 5.16 slow a filtered process down with mitigations of Spectre.
    if (syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_SPEC_ALLOW, &filter) != 0) abort();
}

/* For LD_PRELOAD: every sync of a process waits while the file named by STALL_FILE exists. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_after_stall(long call, int file) {
    while (access(getenv("STALL_FILE"), F_OK) == 0) {
        usleep(10000);
    }
    return syscall(call, file);
}

int fsync(int file) { return sync_after_stall(SYS_fsync, file); }

int fdatasync(int file) { return sync_after_stall(SYS_fdatasync, file); }

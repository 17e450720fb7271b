/* Preloaded: each sync of a thread that has called `hold_syncs` writes a byte to one pipe and waits for one from another. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

static _Thread_local int tell_fd, wait_fd;

void hold_syncs(int tell, int wait) { tell_fd = tell, wait_fd = wait; }

static int held(long call, int fd) {
    char byte = 's';
    if (tell_fd && (write(tell_fd, &byte, 1) != 1 || read(wait_fd, &byte, 1) != 1)) _exit(3);
    return (int)syscall(call, fd);
}

int fsync(int fd) { return held(SYS_fsync, fd); }
int fdatasync(int fd) { return held(SYS_fdatasync, fd); }

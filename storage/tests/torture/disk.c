/* A disk that is slow, or full before long. Each fsync takes JINDOU_DISK_DELAY µs more, and when JINDOU_DISK_FREE bytes
 * were written to files nothing more is. With JINDOU_DISK_KILL, fsyncs do nothing until that one kills the process.
 * Preload it (LD_PRELOAD) into a process. */
#define _GNU_SOURCE
#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static atomic_llong free_size = LLONG_MAX;
static useconds_t delay;
static long long fatal_sync;
static atomic_llong sync_count;

__attribute__((constructor)) static void begin(void) {
    const char *size = getenv("JINDOU_DISK_FREE"), *time = getenv("JINDOU_DISK_DELAY");
    if (size) free_size = atoll(size);
    if (time) delay = atoi(time);
    const char *number = getenv("JINDOU_DISK_KILL");
    if (number) fatal_sync = atoll(number);
}

static int fits(int file, long long size) {
    struct stat what;
    if (fstat(file, &what) || !S_ISREG(what.st_mode) || atomic_fetch_sub(&free_size, size) >= size) return 1;
    errno = ENOSPC;
    return 0;
}

ssize_t write(int file, const void *data, size_t size) {
    return fits(file, size) ? syscall(SYS_write, file, data, size) : -1;
}

ssize_t pwrite64(int file, const void *data, size_t size, off64_t place) {
    return fits(file, size) ? syscall(SYS_pwrite64, file, data, size, place) : -1;
}

ssize_t writev(int file, const struct iovec *parts, int count) {
    long long size = 0;
    for (int i = 0; i < count; i++) size += parts[i].iov_len;
    return fits(file, size) ? syscall(SYS_writev, file, parts, count) : -1;
}

static int sync_file(long call, int file) {
    if (fatal_sync) return ++sync_count < fatal_sync ? 0 : raise(SIGKILL);
    usleep(delay);
    return syscall(call, file);
}

int fsync(int file) {
    return sync_file(SYS_fsync, file);
}

int fdatasync(int file) {
    return sync_file(SYS_fdatasync, file);
}

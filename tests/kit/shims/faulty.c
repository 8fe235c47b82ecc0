/* A disk that reports errors. While the file JINDOU_SHIM_FAULT exists it holds a line `CALL ERROR PATH`, such as `fsync 5 /log/`: each
 * call of that kind (fsync, write, read) on a file whose path holds PATH fails with that error number, and does nothing. As with a real disk, a failed
 * fsync is told once, and later ones succeed though what was to be written is gone.
 * Three more kinds take a fourth word:
 *   late ERROR PATH THREAD   the next fsync of a journal by that thread (`*`: any) hangs for a second, drops the unsynced bytes and
 *                            fails. Later fsyncs of that journal succeed, and are reported on stderr.
 *   block ERROR PATH OFFSET  a pread that covers this byte fails.
 *   kill ERROR PATH COUNT    the process exits with ERROR instead of renaming a file out of or into PATH for the COUNTth time.
 * Preload it (LD_PRELOAD) into a node. Seen are calls through libc, which is how Rust's std::fs works. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static atomic_int told;

/* The path and the fourth word of the last call that matched. */
static __thread char path[PATH_MAX], argument[32];

/* The error that this call meets, or 0. Without a descriptor the caller has set `path`. */
static int fault(const char *call, int fd) {
    const char *order = getenv("JINDOU_SHIM_FAULT");
    long file = order ? syscall(SYS_openat, AT_FDCWD, order, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return 0;
    char line[256], kind[16], part[200], link[32];
    long size = syscall(SYS_read, file, line, sizeof line - 1);
    syscall(SYS_close, file);
    int code = 0;
    if (size <= 0) return 0;
    line[size] = 0;
    if (sscanf(line, "%15s %d %199s %31s", kind, &code, part, argument) < 3 || strcmp(kind, call)) return 0;
    if (fd >= 0) {
        snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
        ssize_t length = readlink(link, path, sizeof path - 1);
        if (length < 0) return 0;
        path[length] = 0;
    }
    if (path[0] != '/' || !strstr(path, part)) return 0;
    if (!strcmp(call, "fsync") && atomic_exchange(&told, 1)) return 0;
    return code;
}

#define FAULTY(call, fd, number, ...)                                                             \
    {                                                                                             \
        int saved = errno, code = fault(call, fd);                                                \
        errno = code ? code : saved;                                                              \
        return code ? -1 : syscall(number, fd, ##__VA_ARGS__);                                    \
    }
static int sync_now(int fd, long number) FAULTY("fsync", fd, number)

/* The journal's mutex orders the calls that match. */
static int sync_file(int fd, long number) {
    static ino_t journal;
    static off_t synced;
    static int has_failed;
    int code = fault("late", fd);
    struct stat file;
    if (!code || !strstr(path, ".jnl") || fstat(fd, &file)) return sync_now(fd, number);
    if (has_failed) fputs("faulty.c: fsync after a failed one\n", stderr);
    char thread[17] = "";
    prctl(PR_GET_NAME, thread);
    /* Which bytes are unsynced is known from the second fsync of a file on. */
    int is_known = journal == file.st_ino;
    off_t from = synced, to = lseek(fd, 0, SEEK_CUR);
    journal = file.st_ino, synced = to;
    if (has_failed || !is_known || (strcmp(argument, "*") && strcmp(argument, thread))) return syscall(number, fd);
    has_failed = 1;
    sleep(1);
    if (to > from && fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, from, to - from)) abort();
    errno = code;
    return -1;
}

int fsync(int fd) { return sync_file(fd, SYS_fsync); }
int fdatasync(int fd) { return sync_file(fd, SYS_fdatasync); }
ssize_t write(int fd, const void *data, size_t size) FAULTY("write", fd, SYS_write, data, size)
ssize_t writev(int fd, const struct iovec *parts, int count) FAULTY("write", fd, SYS_writev, parts, count)
ssize_t pwrite64(int fd, const void *data, size_t size, off64_t place) FAULTY("write", fd, SYS_pwrite64, data, size, place)
ssize_t read(int fd, void *data, size_t size) FAULTY("read", fd, SYS_read, data, size)
static ssize_t read_at(int fd, void *data, size_t size, off64_t place) FAULTY("read", fd, SYS_pread64, data, size, place)

ssize_t pread64(int fd, void *data, size_t size, off64_t place) {
    int code = fault("block", fd);
    if (!code || atoll(argument) < place || atoll(argument) >= place + (off64_t)size) return read_at(fd, data, size, place);
    errno = code;
    return -1;
}

int rename(const char *from, const char *to) {
    static atomic_int count;
    snprintf(path, sizeof path, "%s %s", from, to);
    int code = fault("kill", -1);
    if (code && ++count == atoi(argument)) _exit(code);
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

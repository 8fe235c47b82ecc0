/* A machine with little memory, without the privileges that a cgroup needs: /proc/meminfo has the text of JINDOU_SHIM_MEMINFO.
 * Nothing is enforced. Preload it (LD_PRELOAD) into a node. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

int open64(const char *path, int flags, ...) {
    const char *text = getenv("JINDOU_SHIM_MEMINFO");
    if (text && !strcmp(path, "/proc/meminfo")) {
        int fd = memfd_create("meminfo", MFD_CLOEXEC);
        if (pwrite(fd, text, strlen(text), 0) < 0) abort();
        return fd;
    }
    va_list rest;
    va_start(rest, flags);
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return openat64(AT_FDCWD, path, flags, mode);
}

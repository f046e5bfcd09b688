/* A library for LD_PRELOAD that adds DELAY_MS to every sync, as on a network disk. one_host.py compiles it. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <sys/uio.h>
#include <time.h>

static void delay(void) {
    struct timespec left = {0, DELAY_MS * 1000000L};
    while (nanosleep(&left, &left) && errno == EINTR) {
    }
}

#define WRAP(result, name, parameters, arguments, is_sync) \
    result name parameters {                               \
        static result(*real) parameters;                   \
        if (!real) real = dlsym(RTLD_NEXT, #name);         \
        if (is_sync) delay();                              \
        return real arguments;                             \
    }

WRAP(int, fsync, (int fd), (fd), 1)
WRAP(int, fdatasync, (int fd), (fd), 1)

/* coord writes and syncs in one call, so the two above would slow down only Redis. */
#define WRAP_WRITE(name)                                                                         \
    WRAP(ssize_t, name, (int fd, const struct iovec *parts, int count, off_t offset, int flags), \
         (fd, parts, count, offset, flags), flags & (RWF_DSYNC | RWF_SYNC))

WRAP_WRITE(pwritev2)
WRAP_WRITE(pwritev64v2)

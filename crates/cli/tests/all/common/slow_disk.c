/*
 * A library for LD_PRELOAD that makes the disk slow for each thread. Every flush takes FLUSH_NS
 * longer, and so does every write to a file that was opened with O_DSYNC or O_SYNC. Writes to
 * regular files are limited to BYTES_PER_S. Reads and asynchronous writes are not delayed.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000LL
#define FLUSH_NS 20000000LL
#define BYTES_PER_S 20000000LL
/* Shorter delays are added up, because a sleep cannot be that short. */
#define SLEEP_MIN_NS 1000000LL

static __thread long long owed_ns __attribute__((tls_model("initial-exec")));

static void delay(long long ns)
{
    owed_ns += ns;
    if (owed_ns < SLEEP_MIN_NS)
        return;
    struct timespec left = {owed_ns / NS_PER_S, owed_ns % NS_PER_S};
    owed_ns = 0;
    while (nanosleep(&left, &left) != 0 && errno == EINTR)
        continue;
}

static void after_flush(int fd, long long result)
{
    (void) fd;
    if (result == 0)
        delay(FLUSH_NS);
}

static void after_write(int fd, long long bytes)
{
    struct stat status;
    if (bytes > 0 && fstat(fd, &status) == 0 && S_ISREG(status.st_mode))
        delay(bytes * NS_PER_S / BYTES_PER_S + (fcntl(fd, F_GETFL) & O_DSYNC ? FLUSH_NS : 0));
}

#define WRAP(type, name, after, parameters, arguments) \
    type name parameters \
    { \
        static type (*next) parameters; \
        if (!next) \
            next = dlsym(RTLD_NEXT, #name); \
        type result = next arguments; \
        int error = errno; \
        after(fd, result); \
        errno = error; \
        return result; \
    }

WRAP(int, fsync, after_flush, (int fd), (fd))
WRAP(int, fdatasync, after_flush, (int fd), (fd))
WRAP(int, syncfs, after_flush, (int fd), (fd))
WRAP(ssize_t, write, after_write, (int fd, const void *data, size_t n), (fd, data, n))
WRAP(ssize_t, writev, after_write, (int fd, const struct iovec *parts, int n), (fd, parts, n))
WRAP(ssize_t, pwrite, after_write, (int fd, const void *data, size_t n, off_t at),
     (fd, data, n, at))
WRAP(ssize_t, pwrite64, after_write, (int fd, const void *data, size_t n, off64_t at),
     (fd, data, n, at))
WRAP(ssize_t, pwritev, after_write, (int fd, const struct iovec *parts, int n, off_t at),
     (fd, parts, n, at))
WRAP(ssize_t, pwritev64, after_write, (int fd, const struct iovec *parts, int n, off64_t at),
     (fd, parts, n, at))

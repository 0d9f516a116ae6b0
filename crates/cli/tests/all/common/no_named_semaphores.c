/* Makes libfaketime work without shared state.
 *
 * libfaketime names a semaphore after the process ID, and a killed process leaves it behind. A later
 * process with that ID exits at its start if it cannot open the semaphore of its parent either, as
 * after a change of user. Neither sempre nor PostgreSQL uses named semaphores. */
#include <errno.h>
#include <semaphore.h>

sem_t *sem_open(const char *name, int flags, ...) {
    (void)name;
    (void)flags;
    errno = ENOSYS;
    return SEM_FAILED;
}

/* Guarded scopes share a read-write lock, which fork() takes exclusively (see fork_guard.h). */
#include "common/transport/fork_guard.h"

#include <pthread.h>

/* Busy connections must not keep a fork waiting. */
static pthread_rwlock_t lock = PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP;
static pthread_once_t once = PTHREAD_ONCE_INIT;

static void before_fork(void)
{
    pthread_rwlock_wrlock(&lock);
}

static void in_parent(void)
{
    pthread_rwlock_unlock(&lock);
}

/* The child's thread has another id than the lock's owner, so it cannot unlock it. */
static void in_child(void)
{
    lock = (pthread_rwlock_t)PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP;
}

static void install(void)
{
    (void)pthread_atfork(before_fork, in_parent, in_child);
}

bool dl_fork_guard_enter(void)
{
    pthread_once(&once, install);
    return pthread_rwlock_rdlock(&lock) == 0;
}

void dl_fork_guard_leave(const bool *is_entered)
{
    if (*is_entered) {
        pthread_rwlock_unlock(&lock);
    }
}

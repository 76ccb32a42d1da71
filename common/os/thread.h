/* Starts helper threads that take no signals. */
#ifndef DL_COMMON_OS_THREAD_H
#define DL_COMMON_OS_THREAD_H

#include <pthread.h>
#include <signal.h>

/* As pthread_create, with all signals blocked in the new thread. Signals are for the program's own threads, and a peer
 * that is gone must not raise SIGPIPE. */
static inline int dl_thread_start(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *),
                                  void *argument)
{
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int status = pthread_create(thread, attributes, run, argument);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return status;
}

#endif

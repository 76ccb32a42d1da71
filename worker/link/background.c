/* Runs the store's deferred work on a thread of its own. */
#include "worker/link/background.h"

#include <assert.h>

#include "common/os/thread.h"
#include "worker/link/net/thread.h"

/* Lock held, except during the work. */
static void run_first(struct wk_background *background, struct wk_hub *hub)
{
    const struct wk_step step = background->jobs[background->first];
    struct dl_err err;
    pthread_mutex_unlock(&hub->lock);
    enum dl_rc rc = wk_store_complete(hub->store, &step, &err);
    pthread_mutex_lock(&hub->lock);
    if (rc != DL_OK) {
        background->fault = background->fault.rc == DL_OK ? err : background->fault;
    } else if (step.type == WK_STEP_APPLY) {
        wk_link_on_staged(hub->link, step.fragment);
    } else {
        wk_link_on_snapshot(hub->link, step.fragment);
        wk_net_wake(hub);
    }
    background->first = (background->first + 1) % WK_BACKGROUND_JOBS;
    background->count--;
    pthread_cond_broadcast(&hub->changed);
}

static void *background_main(void *argument)
{
    struct wk_background *background = argument;
    struct wk_hub *hub = background->hub;
    (void)pthread_setname_np(pthread_self(), "diloco-codec");
    pthread_mutex_lock(&hub->lock);
    while (background->count > 0 || !background->stops) {
        if (background->count > 0) {
            run_first(background, hub);
        } else {
            pthread_cond_wait(&background->has_work, &hub->lock);
        }
    }
    pthread_mutex_unlock(&hub->lock);
    return NULL;
}

static bool start(struct wk_background *background, struct wk_hub *hub)
{
    background->hub = hub;
    pthread_cond_init(&background->has_work, NULL);
    int status = dl_thread_start(&background->thread, NULL, background_main, background);
    if (status != 0) {
        pthread_cond_destroy(&background->has_work);
        background->hub = NULL;
        dl_err_errno(&background->fault, DL_ENOMEM, status, "start the thread for background work");
    }
    return status == 0;
}

void wk_background_add(struct wk_background *background, struct wk_hub *hub, const struct wk_step *step)
{
    assert(background->count < WK_BACKGROUND_JOBS);
    background->jobs[(background->first + background->count++) % WK_BACKGROUND_JOBS] = *step;
    if (background->hub != NULL || start(background, hub)) {
        pthread_cond_signal(&background->has_work);
    } else {
        run_first(background, hub); /* The trainer may be using the store's memory until the job is complete. */
    }
}

void wk_background_drain(struct wk_background *background)
{
    while (background->count > 0) {
        pthread_cond_wait(&background->hub->changed, &background->hub->lock);
    }
}

void wk_background_release(struct wk_background *background)
{
    if (background->hub == NULL) {
        return;
    }
    pthread_mutex_lock(&background->hub->lock);
    background->stops = true;
    pthread_cond_signal(&background->has_work);
    pthread_mutex_unlock(&background->hub->lock);
    pthread_join(background->thread, NULL);
    pthread_cond_destroy(&background->has_work);
    background->hub = NULL;
}

/* The thread that works through requests for artifacts (see queue.h). */
#include "syncer/artifacts/queue.h"

#include <pthread.h>
#include <stdio.h>

#include "common/clock.h"
#include "common/mem.h"

#define PENDING_BYTES_MAX (4 * (size_t)SY_ARTIFACT_CHUNK_MAX)
#define READS_MAX 512  /* A volume of 125 MB/s serves them in 17 s, well within a client's timeout. */
#define FINISHED_MAX 4 /* Each may hold a response. */
#define SWEEP_SECONDS 60
#define REMIND_SECONDS 2

STAILQ_HEAD(tasks, sy_artifact_task);

struct sy_artifact_queue {
    struct sy_folder folder;
    uint64_t problems; /* The index's count when they were last described. */
    void (*wake)(void *);
    void *context;
    size_t pending_bytes, reads;
    pthread_t thread;
    pthread_mutex_t lock; /* Guards the rest. */
    pthread_cond_t changed;
    struct tasks waiting, finished;
    size_t finished_count;
    bool is_stopping;
};

static struct sy_artifact_task *pop(struct tasks *tasks)
{
    struct sy_artifact_task *task = STAILQ_FIRST(tasks);
    if (task != NULL) {
        STAILQ_REMOVE_HEAD(tasks, others);
    }
    return task;
}

static void execute(struct sy_artifact_queue *queue, struct sy_artifact_task *task)
{
    const struct sy_index *index = &queue->folder.index;
    task->result.rc = sy_artifacts_execute(&queue->folder, &task->request, &task->response, &task->result);
    task->has_news = queue->problems != index->problems;
    queue->problems = index->problems;
    if (task->has_news) {
        sy_artifacts_problem(index, task->problem, sizeof task->problem);
    }
}

static bool has_work(const struct sy_artifact_queue *queue)
{
    return !STAILQ_EMPTY(&queue->waiting) && queue->finished_count < FINISHED_MAX;
}

static void *run(void *argument)
{
    struct sy_artifact_queue *queue = argument;
    pthread_mutex_lock(&queue->lock);
    while (!queue->is_stopping) {
        if (!has_work(queue)) {
            time_t seconds = queue->finished_count > 0 ? REMIND_SECONDS : SWEEP_SECONDS;
            pthread_cond_timedwait(&queue->changed, &queue->lock, &(struct timespec){.tv_sec = time(NULL) + seconds});
        }
        struct sy_artifact_task *task = has_work(queue) ? pop(&queue->waiting) : NULL;
        pthread_mutex_unlock(&queue->lock);
        sy_artifacts_sweep(queue->folder.path);
        if (task != NULL && !(task->cost == 0 && task->is_abandoned)) {
            execute(queue, task);
        }
        pthread_mutex_lock(&queue->lock);
        if (task != NULL) {
            STAILQ_INSERT_TAIL(&queue->finished, task, others);
            queue->finished_count++;
        }
        if (queue->finished_count > 0) {
            queue->wake(queue->context);
        }
    }
    pthread_mutex_unlock(&queue->lock);
    return NULL;
}

enum dl_rc sy_artifact_queue_start(const char *folder, void (*wake)(void *), void *context,
                                   struct sy_artifact_queue **out, struct dl_err *err)
{
    DL_AUTO_FREE struct sy_artifact_queue *queue = malloc(sizeof *queue);
    if (queue == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting the store of artifacts: no memory");
    }
    *queue = (struct sy_artifact_queue){
        .wake = wake, .context = context, .lock = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER};
    sy_artifacts_start(&queue->folder, folder, dl_wall_ns());
    STAILQ_INIT(&queue->waiting);
    STAILQ_INIT(&queue->finished);
    int error = pthread_create(&queue->thread, NULL, run, queue);
    if (error != 0) {
        sy_folder_release(&queue->folder);
        return dl_err_errno(err, DL_ENOMEM, error, "starting the store of artifacts");
    }
    *out = dl_take(queue);
    return DL_OK;
}

void sy_artifact_queue_stop(struct sy_artifact_queue *queue)
{
    pthread_mutex_lock(&queue->lock);
    queue->is_stopping = true;
    pthread_cond_signal(&queue->changed);
    pthread_mutex_unlock(&queue->lock);
    pthread_join(queue->thread, NULL);
}

void sy_artifact_queue_free(struct sy_artifact_queue *queue)
{
    STAILQ_CONCAT(&queue->finished, &queue->waiting);
    for (struct sy_artifact_task *task; (task = pop(&queue->finished)) != NULL;) {
        sy_artifact_task_free(queue, task);
    }
    sy_folder_release(&queue->folder);
    free(queue);
}

struct sy_artifact_task *sy_artifact_task_new(struct sy_artifact_queue *queue,
                                              const struct sy_artifact_request *request)
{
    bool reads = request->verb == SY_ARTIFACT_READ || request->verb == SY_ARTIFACT_LIST ||
                 (request->verb == SY_ARTIFACT_INDEX && request->offset == 0);
    size_t bytes = sizeof(struct sy_artifact_task) + request->body_size;
    size_t cost = reads && request->body_size == 0 ? 0 : bytes + (reads ? SY_ARTIFACT_CHUNK_MAX : 0);
    bool has_room = cost == 0 ? queue->reads < READS_MAX : queue->pending_bytes < PENDING_BYTES_MAX;
    struct sy_artifact_task *task = has_room ? malloc(bytes) : NULL;
    if (task != NULL) {
        *task = (struct sy_artifact_task){.request = *request, .cost = cost};
        task->request.body = (char *)(task + 1);
        dl_buf_init(&task->response,
                    request->verb == SY_ARTIFACT_INDEX ? SY_ARTIFACT_INDEX_MAX : SY_ARTIFACT_CHUNK_MAX + 1);
        queue->pending_bytes += cost;
        queue->reads += cost == 0 ? 1 : 0;
    }
    return task;
}

void sy_artifact_task_free(struct sy_artifact_queue *queue, struct sy_artifact_task *task)
{
    queue->pending_bytes -= task->cost;
    queue->reads -= task->cost == 0 ? 1 : 0;
    dl_buf_release(&task->response);
    free(task);
}

void sy_artifact_queue_submit(struct sy_artifact_queue *queue, struct sy_artifact_task *task)
{
    pthread_mutex_lock(&queue->lock);
    STAILQ_INSERT_TAIL(&queue->waiting, task, others);
    pthread_cond_signal(&queue->changed);
    pthread_mutex_unlock(&queue->lock);
}

struct sy_artifact_task *sy_artifact_queue_take(struct sy_artifact_queue *queue)
{
    pthread_mutex_lock(&queue->lock);
    struct sy_artifact_task *task = pop(&queue->finished);
    if (task != NULL && queue->finished_count-- == FINISHED_MAX) {
        pthread_cond_signal(&queue->changed);
    }
    pthread_mutex_unlock(&queue->lock);
    return task;
}

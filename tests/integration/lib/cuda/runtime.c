/* A CUDA runtime without a GPU, for LD_PRELOAD under an unmodified CUDA build of PyTorch.
 *
 * A stream is a thread that runs a queue of copies, and of kernels from kernels.py. Device addresses fault on the host;
 * their bytes are SHADOW higher. A test can hold streams back, so a missing wait gives a wrong value at any speed.
 * Functions leave out the trailing arguments that they ignore. */
#include <dlfcn.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#define SHADOW (UINT64_C(1) << 40)
#define INLINE_BYTES_MAX 65536 /* A larger copy from pageable memory waits for its stream. */
enum { DEVICES = 2, STREAMS_MAX = 512, PAGE = 4096 };
enum { DEFAULT_STREAMS = 1, SIDE_STREAMS = 2 };
enum { OUT_OF_MEMORY = 2, NOT_READY = 600, NOT_SUPPORTED = 801 }; /* cudaError_t */

struct mark { /* It is reached when the stream has run so many tasks. An event is a mark. */
    struct stream *stream;
    uint64_t count;
};
struct task {
    struct task *next;
    struct mark after;
    uint64_t kernel;
    void *to, *staging;
    const void *from;
    size_t size;
};
struct stream {
    struct task *first, *last;
    uint64_t added, done, held_from;
};
struct pointer_attributes { /* struct cudaPointerAttributes begins like this. */
    int type, device;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static struct stream streams[STREAMS_MAX];
static int stream_count = DEVICES; /* The first ones are the devices' default streams. */
static char *arena;                /* Device addresses, their bytes, and pinned memory: SHADOW each. */
static uint64_t device_bytes, pinned_bytes;
static int held;
static __thread int current;
void (*fake_run_kernel)(uint64_t);
uint64_t fake_memory = UINT64_C(85000000000), fake_used, fake_pinned; /* Bytes. A test may shrink the device. */

__attribute__((constructor)) static void begin(void)
{
    arena = mmap(NULL, 3 * SHADOW, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
}

/* --- streams --- */

static bool is_reached(struct mark mark)
{
    return mark.stream == NULL || mark.stream->done >= mark.count;
}
static struct mark end_of(struct stream *s)
{
    return (struct mark){s, s->added};
}
static struct stream *find(struct stream *handle)
{
    return (uintptr_t)handle < 3 ? &streams[current] : handle;
}

static bool can_run(const struct stream *s)
{
    bool is_held = (held & (s < streams + DEVICES ? DEFAULT_STREAMS : SIDE_STREAMS)) != 0 && s->done >= s->held_from;
    return s->first != NULL && !is_held && is_reached(s->first->after);
}

static bool is_settled(void)
{
    for (int i = 0; i < stream_count; i++) {
        if (can_run(&streams[i])) {
            return false;
        }
    }
    return true;
}

static void *run(void *argument)
{
    struct stream *s = argument;
    pthread_mutex_lock(&lock);
    for (;;) {
        while (!can_run(s)) {
            pthread_cond_wait(&changed, &lock);
        }
        struct task *task = s->first;
        pthread_mutex_unlock(&lock);
        if (task->kernel != 0) {
            fake_run_kernel(task->kernel);
        } else if (task->size != 0) {
            memmove(task->to, task->from, task->size);
        }
        pthread_mutex_lock(&lock);
        s->first = task->next;
        s->done++;
        free(task->staging);
        free(task);
        pthread_cond_broadcast(&changed);
    }
}

static void *allocate(size_t size)
{
    void *memory = calloc(1, size);
    if (memory == NULL) {
        abort();
    }
    return memory;
}

static struct mark add(struct stream *s, struct task task)
{
    struct task *added = memcpy(allocate(sizeof task), &task, sizeof task);
    pthread_t thread;
    pthread_mutex_lock(&lock);
    if (s->added == 0) {
        pthread_create(&thread, NULL, run, s);
    }
    *(s->first == NULL ? &s->first : &s->last->next) = added;
    s->last = added;
    struct mark mark = {s, ++s->added};
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&lock);
    return mark;
}

/* Ends the hold if nothing else would reach the mark. Kernels need the interpreter lock, which the caller may have. */
static int await(struct mark mark)
{
    int (*has_interpreter)(void) = dlsym(RTLD_DEFAULT, "PyGILState_Check");
    void *(*release)(void) = dlsym(RTLD_DEFAULT, "PyEval_SaveThread");
    void (*acquire)(void *) = dlsym(RTLD_DEFAULT, "PyEval_RestoreThread");
    void *state = has_interpreter() ? release() : NULL;
    pthread_mutex_lock(&lock);
    while (!is_reached(mark)) {
        if (is_settled()) {
            held = 0;
            pthread_cond_broadcast(&changed);
        }
        pthread_cond_wait(&changed, &lock);
    }
    pthread_mutex_unlock(&lock);
    if (state != NULL) {
        acquire(state);
    }
    return 0;
}

/* --- for kernels.py --- */

void fake_launch(struct stream *handle, uint64_t kernel)
{
    add(find(handle), (struct task){.kernel = kernel});
}

/* Holds back the tasks that are added to these kinds of streams from now on. Returns which were held until now. */
int fake_hold(int kinds)
{
    pthread_mutex_lock(&lock);
    int before = held;
    held = kinds;
    for (int i = 0; i < STREAMS_MAX; i++) {
        streams[i].held_from = streams[i].added;
    }
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&lock);
    return before;
}

/* Waits until every task has run that is not held back. */
void fake_settle(void)
{
    pthread_mutex_lock(&lock);
    while (!is_settled()) {
        pthread_cond_wait(&changed, &lock);
    }
    pthread_mutex_unlock(&lock);
}

/* --- memory --- */

static bool is_device(const void *p)
{
    return (uintptr_t)p - (uintptr_t)arena < SHADOW;
}
static bool is_pinned(const void *p)
{
    return (uintptr_t)p - (uintptr_t)arena - 2 * SHADOW < SHADOW;
}
static void *bytes_of(const void *p)
{
    return (char *)p + (is_device(p) ? SHADOW : 0);
}

/* Addresses are never reused. The page before an allocation holds its size. */
static int take(void **out, size_t size, char *start, uint64_t *next, uint64_t *used)
{
    size_t length = PAGE + (size + PAGE - 1) / PAGE * PAGE;
    *out = start + __atomic_fetch_add(next, length, __ATOMIC_RELAXED) + PAGE;
    char *bytes = bytes_of(*out);
    if (mprotect(bytes - PAGE, length, PROT_READ | PROT_WRITE) != 0) {
        return OUT_OF_MEMORY;
    }
    memset(bytes, 0xff, size); /* What was never written reads as NaN. */
    ((size_t *)bytes)[-1] = size;
    __atomic_fetch_add(used, size, __ATOMIC_RELAXED);
    return 0;
}

int cudaMalloc(void **out, size_t size)
{
    return fake_used + size > fake_memory ? OUT_OF_MEMORY : take(out, size, arena, &device_bytes, &fake_used);
}

int cudaHostAlloc(void **out, size_t size)
{
    return take(out, size, arena + 2 * SHADOW, &pinned_bytes, &fake_pinned);
}

int cudaDeviceSynchronize(void);
int cudaFree(void *p)
{
    int result = cudaDeviceSynchronize();
    if (p != NULL) {
        size_t size = ((size_t *)bytes_of(p))[-1];
        __atomic_fetch_sub(is_device(p) ? &fake_used : &fake_pinned, size, __ATOMIC_RELAXED);
        madvise(bytes_of(p), size, MADV_DONTNEED);
    }
    return result;
}

int cudaFreeHost(void *p)
{
    return cudaFree(p);
}

int cudaMemcpyAsync(void *to, const void *from, size_t size, int kind, struct stream *handle)
{
    (void)kind;
    struct task task = {.to = bytes_of(to), .from = bytes_of(from), .size = size};
    bool waits = !is_device(to) && !is_pinned(to);
    if (!is_device(from) && !is_pinned(from)) {
        task.from = task.staging = memcpy(allocate(size + 1), from, size);
        waits = waits || size > INLINE_BYTES_MAX;
    }
    struct mark mark = add(find(handle), task);
    return waits ? await(mark) : 0;
}

int cudaPointerGetAttributes(struct pointer_attributes *out, const void *p)
{
    *out = (struct pointer_attributes){.type = is_device(p) ? 2 : is_pinned(p) ? 1 : 0, .device = current};
    return 0;
}

int cudaMemGetInfo(size_t *left, size_t *total)
{
    *total = fake_memory;
    *left = fake_memory - fake_used;
    return 0;
}

/* --- streams and events --- */

int cudaStreamCreateWithPriority(struct stream **out)
{
    pthread_mutex_lock(&lock);
    *out = stream_count < STREAMS_MAX ? &streams[stream_count++] : NULL;
    pthread_mutex_unlock(&lock);
    return *out != NULL ? 0 : OUT_OF_MEMORY;
}
int cudaStreamSynchronize(struct stream *handle)
{
    return await(end_of(find(handle)));
}
int cudaStreamQuery(struct stream *handle)
{
    return is_reached(end_of(find(handle))) ? 0 : NOT_READY;
}
int cudaStreamWaitEvent(struct stream *handle, const struct mark *event)
{
    add(find(handle), (struct task){.after = *event});
    return 0;
}
int cudaStreamIsCapturing(struct stream *handle, int *status)
{
    (void)handle;
    return *status = 0;
}
int cudaStreamGetCaptureInfo(struct stream *handle, int *status)
{
    return cudaStreamIsCapturing(handle, status);
}
int cudaDeviceSynchronize(void)
{
    for (int i = 0; i < stream_count; i++) {
        await(end_of(&streams[i]));
    }
    return 0;
}

int cudaEventCreateWithFlags(struct mark **out)
{
    *out = allocate(sizeof **out);
    return 0;
}
int cudaEventDestroy(struct mark *event)
{
    free(event);
    return 0;
}
int cudaEventRecord(struct mark *event, struct stream *handle)
{
    *event = end_of(find(handle));
    return 0;
}
int cudaEventRecordWithFlags(struct mark *event, struct stream *handle)
{
    return cudaEventRecord(event, handle);
}
int cudaEventQuery(const struct mark *event)
{
    return is_reached(*event) ? 0 : NOT_READY;
}
int cudaEventSynchronize(const struct mark *event)
{
    return await(*event);
}
int cudaEventElapsedTime(float *milliseconds)
{
    *milliseconds = 0;
    return 0;
}

/* --- devices --- */

int cudaGetDeviceCount(int *out)
{
    *out = DEVICES;
    return 0;
}
int cudaGetDevice(int *out)
{
    *out = current;
    return 0;
}
int cudaSetDevice(int device)
{
    current = device;
    return 0;
}
int cudaDeviceGetStreamPriorityRange(int *least, int *most)
{
    *least = 0;
    *most = -5;
    return 0;
}
int cudaDeviceGetAttribute(int *out)
{
    return *out = 0;
}
int cudaDeviceCanAccessPeer(int *out)
{
    return *out = 0;
}
int cudaDriverGetVersion(int *out)
{
    *out = 13020;
    return 0;
}

static int succeed(void)
{
    return 0;
}
static int unsupported(void)
{
    return NOT_SUPPORTED;
}
static int refuse(void)
{
    fputs("simulated CUDA: a real kernel was launched\n", stderr);
    abort();
}

#define ALIAS(name, target) int name(void) __attribute__((alias(#target)))
ALIAS(cudaThreadExchangeStreamCaptureMode, succeed);
ALIAS(cudaGetLastError, succeed);
ALIAS(cudaPeekAtLastError, succeed);
ALIAS(cudaLaunchKernel, refuse);
ALIAS(cudaLaunchKernelExC, refuse);
ALIAS(__cudaLaunchKernel, refuse);
ALIAS(__cudaPushCallConfiguration, refuse);

/* --- the driver: this library also has the name libcuda.so.1 --- */

int cuDevicePrimaryCtxGetState(int device, unsigned *flags, int *is_active)
{
    (void)device;
    *flags = 0;
    *is_active = 1;
    return 0;
}
int cuCtxGetCurrent(void **out)
{
    *out = streams;
    return 0;
}

int cudaGetDriverEntryPointByVersion(const char *name, void **out, unsigned version, uint64_t flags, int *status)
{
    (void)version;
    (void)flags;
    void *own = dlsym(RTLD_DEFAULT, name);
    *out = own != NULL ? own : (void *)unsupported;
    return status == NULL ? 0 : (*status = 0);
}

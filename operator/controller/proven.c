/* Remembers, saves and applies each pool's proven template (see proven.h). */
#include "operator/controller/proven.h"

#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/spec/table.h"
#include "common/text/record.h"
#include "operator/controller/life.h"
#include "operator/controller/progress.h"
#include "operator/controller/sizing.h"
#include "operator/render/rollback_pod.h"

#define SAVED_BYTES_MAX (256u << 10) /* For all templates. A job's whole object must stay below etcd's 1.5 MiB. */

/* All that op_pod_revision and the sizes of a learner depend on, apart from the template itself. */
/* clang-format off */
#define DL_RECORD struct op_proven_template
static const struct dl_record_field template_record = DL_TABLE(
    DL_VALUE("pool", pool.name), DL_VALUE("replicas", pool.replicas), DL_VALUE("site", pool.site),
    DL_VALUE("scavenges", pool.scavenge.enabled), DL_VALUE("pods", pool.pods_per_learner),
    DL_VALUE("minPods", pool.min_pods), DL_VALUE("podsStep", pool.pods_step),
    DL_TYPED("scheduler", pool.gang.scheduler, ENUM, .names = dl_gang_scheduler_names),
    DL_VALUE("queue", pool.gang.queue), DL_VALUE("topologyKey", pool.gang.topology_key),
    DL_VALUE("pendingSeconds", pool.gang.pending_seconds), DL_VALUE("dataRevision", data_revision),
    DL_VALUE("untried", is_untried, .optional = DL_FORM_BOTH));
#undef DL_RECORD
/* clang-format on */

/* --- the templates --- */

static struct op_proven_template *find(const struct op_job_proven *proven, const char *pool)
{
    for (uint32_t i = 0; i < proven->count; i++) {
        if (strcmp(proven->templates[i].pool.name, pool) == 0) {
            return &proven->templates[i];
        }
    }
    return NULL;
}

static void drop(struct op_job_proven *proven, struct op_proven_template *template)
{
    free(template->pool.template_json);
    memmove(template, template + 1, (size_t)(proven->templates + --proven->count - template) * sizeof *template);
}

/* Stores a copy for the pool that it names. Without memory, that pool keeps what it had. */
static void store(struct op_job_proven *proven, struct op_proven_template template)
{
    const char *text = template.pool.template_json;
    DL_AUTO_FREE char *copy = text != NULL ? strdup(text) : NULL;
    if (text != NULL && copy == NULL) {
        return;
    }
    struct op_proven_template *grown = realloc(proven->templates, (proven->count + 1) * sizeof *grown);
    if (grown == NULL) {
        return;
    }
    proven->templates = grown;
    struct op_proven_template *place = find(proven, template.pool.name);
    if (place != NULL) {
        free(place->pool.template_json);
    } else {
        place = &proven->templates[proven->count++];
    }
    *place = template;
    place->pool.template_json = dl_take(copy);
}

static void store_current(struct op_job_proven *proven, const struct dl_spec *spec, uint32_t pool, bool is_untried)
{
    store(proven, (struct op_proven_template){.pool = spec->learners.pools[pool],
                                              .data_revision = spec->training.data.revision,
                                              .is_untried = is_untried});
}

/* Returns the entry of a pool for which this template has failed, or is held back. */
static const struct op_proven_template *find_halted(const struct op_job_proven *proven, uint64_t template)
{
    for (uint32_t i = 0; i < proven->count; i++) {
        const struct op_pool_edit *edit = &proven->templates[i].edit;
        if (edit->template == template && op_pool_trial_is_halted(&edit->trial)) {
            return &proven->templates[i];
        }
    }
    return NULL;
}

/* Writes a shallow copy of `spec` in which this pool has the template. The built-in trainer reads its data's paths from
 * the job's current file, so it has the current revision of the data in any case. */
static void apply(const struct op_proven_template *template, const struct dl_spec *spec, uint32_t pool,
                  struct dl_spec *out)
{
    *out = *spec;
    out->learners.pools[pool] = template->pool;
    DL_AUTO_JSON cJSON *tree = template->pool.template_json != NULL ? cJSON_Parse(template->pool.template_json) : NULL;
    if (op_template_has_command(tree)) {
        out->training.data.revision = template->data_revision;
    }
}

/* A pool that takes over another one's learners, as in a rename, also takes over its proven template. Of several such
 * pools, that in the same position is the likeliest. A copy of a pool whose edit has failed needs one too. */
static void inherit(struct op_job *job, uint32_t heir)
{
    const struct op_wanted *wanted = &job->wanted;
    const struct op_proven_template *source = NULL;
    for (uint32_t i = 0; i < job->proven->count; i++) {
        const struct op_proven_template *template = &job->proven->templates[i];
        uint32_t pool = op_wanted_pool_index(wanted, template->pool.name);
        bool has_shrunk = pool == OP_POOL_NONE || wanted->pools[pool].replicas < template->pool.replicas;
        if (has_shrunk && (template->pool.replicas > 0) == (wanted->pools[heir].replicas > 0) &&
            (source == NULL || i == heir)) {
            source = template;
        }
    }
    const struct op_proven_template *halted = find_halted(job->proven, wanted->pools[heir].template);
    source = halted != NULL ? halted : source;
    if (source != NULL) {
        struct op_proven_template template = *source;
        memcpy(template.pool.name, wanted->pools[heir].name, sizeof template.pool.name);
        template.pool.replicas = 0;
        store(job->proven, template);
    }
}

static void describe_pool(const struct op_controller *c, struct op_job *job, const struct dl_spec *spec, uint32_t pool)
{
    struct op_job_proven *proven = job->proven;
    struct op_wanted_pool *wanted = &job->wanted.pools[pool];
    const struct op_proven_template *template = find(proven, wanted->name);
    if (template == NULL) {
        return;
    }
    struct dl_spec earlier;
    apply(template, spec, pool, &earlier);
    proven->revisions[pool] = op_pod_revision(&earlier, OP_LEARNER, pool);
    wanted->has_proven = proven->revisions[pool] != job->revisions[pool];
    wanted->is_proven = !wanted->has_proven && !template->is_untried;
    wanted->has_new_data = earlier.training.data.revision != spec->training.data.revision;
    wanted->trial = wanted->has_proven ? template->edit.trial : (struct op_pool_trial){0};
    if (!wanted->has_proven) {
        store_current(proven, spec, pool, template->is_untried);
    } else {
        struct op_render render = {.spec = &earlier, .job_uid = job->uid, .options = &c->options.render};
        proven->pool_digests[pool] = op_pool_digest(&render, pool);
        proven->template_digests[pool] = op_template_revision(&earlier, pool);
        proven->schedulers[pool] = template->pool.gang.scheduler;
        proven->evaluator_revision =
            pool == 0 ? op_pod_revision(&earlier, OP_EVALUATOR, 0) : proven->evaluator_revision;
        op_wanted_shape_pool(&template->pool, &job->wanted.proven_pools[pool]);
    }
    find(proven, wanted->name)->pool.replicas = wanted->replicas;
}

/* A verdict belongs to a template. It ends when that changes, and a failed one is failed in any pool. */
static void follow_edits(struct op_job *job)
{
    struct op_pool_edit edits[DL_SPEC_POOLS_MAX];
    for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
        const struct op_wanted_pool *pool = &job->wanted.pools[i];
        const struct op_proven_template *own = find(job->proven, pool->name);
        const struct op_proven_template *source =
            own != NULL && own->edit.template == pool->template ? own : find_halted(job->proven, pool->template);
        edits[i] = source != NULL ? source->edit : op_pool_edit_new(pool->template, job->record.job.last_checkpoint);
    }
    for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
        struct op_proven_template *own = find(job->proven, job->wanted.pools[i].name);
        if (own != NULL) {
            own->edit = edits[i];
        }
    }
}

void op_proven_on_spec(const struct op_controller *c, struct op_job *job, const struct dl_spec *spec)
{
    struct op_job_proven *proven = job->proven;
    job->wanted.edit = 0;
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        job->wanted.edit += job->revisions[i]; /* The order of the pools does not matter. */
        job->wanted.pools[i].template = op_template_revision(spec, i);
        proven->programs[i] = op_program_digest(spec->learners.pools[i].template_json);
        if (find(proven, spec->learners.pools[i].name) == NULL) {
            inherit(job, i);
        }
    }
    follow_edits(job);
    for (uint32_t i = proven->count; i-- > 0;) {
        if (op_wanted_pool_index(&job->wanted, proven->templates[i].pool.name) == OP_POOL_NONE) {
            drop(proven, &proven->templates[i]);
        }
    }
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        describe_pool(c, job, spec, i);
    }
}

void op_proven_release(struct op_job *job)
{
    while (job->proven->count > 0) {
        drop(job->proven, job->proven->templates);
    }
    free(dl_take(job->proven->templates));
}

/* A pool without a verdict of its own goes by the job's, which is all that an operator up to 0.6.0 has saved. */
static bool is_halted(const struct op_job *job, const struct op_wanted_pool *pool)
{
    return pool->trial.edit != 0 ? op_pool_trial_is_halted(&pool->trial) : job->record.edit.halt[0] != 0;
}

static void forget_unless_halted(struct op_job *job, bool keeps_current)
{
    for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
        struct op_wanted_pool *pool = &job->wanted.pools[i];
        struct op_proven_template *template = find(job->proven, pool->name);
        if (template != NULL && !is_halted(job, pool) && !(keeps_current && pool->is_proven)) {
            drop(job->proven, template);
            pool->is_proven = pool->has_proven = pool->has_new_data = false;
            pool->trial = (struct op_pool_trial){0};
        }
    }
}

static void note_rollback(struct op_job *job)
{
    for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
        struct op_wanted_pool *pool = &job->wanted.pools[i];
        struct op_proven_template *template = find(job->proven, pool->name);
        if (template != NULL && pool->trial.work == OP_WORK_MERGED) {
            pool->trial.work = template->edit.trial.work = OP_WORK_ROLLED_BACK;
        }
    }
}

/* --- the job --- */

static uint64_t digest_of(const cJSON *annotations, const char *key)
{
    const char *value = dl_json_text(annotations, key, NULL);
    return value != NULL ? dl_hash64(value, strlen(value), 0) | 1 : 0;
}

bool op_proven_on_annotations(struct op_job *job, const cJSON *annotations)
{
    struct op_job_proven *proven = job->proven;
    uint64_t acceptance = proven->acceptance, rollback = digest_of(annotations, OP_ANNOTATION_ROLLED_BACK);
    job->wanted.rolls_back = job->wanted.suspend && dl_json_member(annotations, OP_ANNOTATION_ROLLBACK) != NULL;
    /* Commands of 0.4.0 annotate the job only while they roll it back. */
    if ((rollback != 0 && rollback != job->record.job.rollback) || job->wanted.rolls_back ||
        job->record.job.is_rolled_back) {
        forget_unless_halted(job, true);
        note_rollback(job);
        job->record.job.flaws = (struct op_flaws){0};
        job->record.job.is_rolled_back = job->wanted.suspend;
    }
    job->record.job.rollback = rollback;
    proven->acceptance = digest_of(annotations, OP_ANNOTATION_ACCEPT);
    return proven->acceptance != acceptance;
}

static bool fits_status(const struct op_job_proven *proven)
{
    size_t size = 0;
    for (uint32_t i = 0; i < proven->count; i++) {
        size += proven->templates[i].pool.template_json != NULL ? strlen(proven->templates[i].pool.template_json) : 0;
    }
    return size <= SAVED_BYTES_MAX;
}

static void take_verdicts(struct turn *t)
{
    struct op_job *job = t->job;
    struct op_for_edit *told = &job->record.edit;
    const char *checkpoint = op_progress_is_heard(t) ? job->progress->view.last_checkpoint : NULL;
    if (checkpoint != NULL) {
        memcpy(job->record.job.last_checkpoint, checkpoint, sizeof job->record.job.last_checkpoint);
    }
    const struct op_edit_news news = {.checkpoint = checkpoint,
                                      .rejection = job->pod_problem.message,
                                      .failure = told->last.failure,
                                      .earlier_halt = told->halt};
    struct op_problem halt = {.message = ""};
    enum op_edit_work work = OP_WORK_NONE;
    for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
        struct op_wanted_pool *pool = &job->wanted.pools[i];
        struct op_proven_template *template = find(job->proven, pool->name);
        if (template == NULL || !pool->has_proven) {
            continue;
        }
        op_pool_edit_follow(&template->edit, &t->plan.pools[i].trial, &news);
        pool->trial = template->edit.trial;
        if (pool->trial.work == OP_WORK_NONE && !op_pool_trial_is_halted(&pool->trial)) {
            op_progress_announce_edit(t);
        } else if (op_progress_has_lost(job, template->edit.checkpoint)) {
            template->edit.checkpoint[0] = 0;
        }
        work = work == OP_WORK_MERGED || pool->trial.work == OP_WORK_NONE ? work : pool->trial.work;
    }
    if (t->plan.rollout.failed_pool != OP_POOL_NONE) {
        const char *pool = job->wanted.pools[t->plan.rollout.failed_pool].name;
        op_pool_edit_describe_halt(&find(job->proven, pool)->edit, job->wanted.pool_count > 1 ? pool : NULL, job->name,
                                   job->namespace, &halt);
    }
    if ((halt.message[0] != 0) != (told->halt[0] != 0)) {
        op_controller_wake(t->c, job->key, 0);
    }
    memcpy(told->halt, halt.message, sizeof told->halt);
    told->work = work;
}

/* Whether a pool has trained with the template, or else with the program, that this one has now. */
static bool is_proven_elsewhere(const struct op_job *job, uint32_t pool, bool by_program)
{
    for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
        if (job->wanted.pools[i].is_proven &&
            (by_program ? job->proven->programs[i] == job->proven->programs[pool]
                        : job->wanted.pools[i].template == job->wanted.pools[pool].template)) {
            return true;
        }
    }
    return false;
}

/* A pool that has never trained, such as a fallback, must have something to start if the next edit fails. */
static bool follows_others(const struct op_job *job, uint32_t pool)
{
    const struct op_proven_template *template = find(job->proven, job->wanted.pools[pool].name);
    return (template == NULL || (template->is_untried && job->wanted.pools[pool].has_proven)) &&
           is_proven_elsewhere(job, pool, true);
}

static bool prove(struct turn *t, uint32_t pool, bool is_untried)
{
    if (!op_sizing_parse(t)) {
        return false;
    }
    store_current(t->job->proven, t->spec, pool, is_untried);
    describe_pool(t->c, t->job, t->spec, pool);
    return true;
}

/* Returns whether a template was stored. A pool is also idle for a moment while its only learner is replaced, so its
 * own trial is spared only if it has no learners, or if another pool has just completed the same one. */
static bool take_proofs(struct turn *t)
{
    struct op_job *job = t->job;
    bool has_proof = false, has_news = false;
    for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
        has_proof = (t->plan.pools[i].is_newly_proven && prove(t, i, false)) || has_proof;
    }
    for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
        const struct op_wanted_pool *pool = &job->wanted.pools[i];
        if (!t->plan.pools[i].is_idle || pool->is_proven || op_pool_trial_is_halted(&pool->trial)) {
            continue;
        }
        bool is_twin = (has_proof || t->plan.pools[i].desired == 0) && is_proven_elsewhere(job, i, false);
        has_news = ((is_twin || follows_others(job, i)) && prove(t, i, !is_twin)) || has_news;
    }
    return has_proof || has_news;
}

void op_proven_follow(struct turn *t)
{
    struct op_job *job = t->job;
    struct op_job_proven *proven = job->proven;
    if (op_job_is_over(t->plan.phase)) {
        forget_unless_halted(job, false);
        return;
    }
    take_verdicts(t);
    if (take_proofs(t) && !fits_status(proven)) {
        op_job_event(
            t->c, job, true, "Advice", "spec.learners.pools",
            "the templates exceed %u KiB, so a rollout cannot fall back to them if the operator restarts; move "
            "large texts into ConfigMaps",
            SAVED_BYTES_MAX >> 10);
    }
}

void op_proven_list_checkpoints(const struct op_job *job, const char *first, char out[DL_KEPT_CHECKPOINTS_TEXT_MAX])
{
    size_t used = (size_t)snprintf(out, DL_KEPT_CHECKPOINTS_TEXT_MAX, "%s", first);
    for (uint32_t i = 0; i < job->proven->count; i++) {
        const struct op_pool_edit *edit = &job->proven->templates[i].edit;
        bool is_kept = edit->trial.work == OP_WORK_MERGED && edit->checkpoint[0] != 0;
        for (uint32_t k = 0; k < i; k++) { /* The pools of one edit share it. */
            is_kept = is_kept && job->proven->templates[k].edit.trial.edit != edit->trial.edit;
        }
        if (is_kept && used + 1 + strlen(edit->checkpoint) < DL_KEPT_CHECKPOINTS_TEXT_MAX) {
            used += (size_t)snprintf(out + used, DL_KEPT_CHECKPOINTS_TEXT_MAX - used, "%s%s", used > 0 ? "," : "",
                                     edit->checkpoint);
        }
    }
}

/* --- starts --- */

bool op_proven_matches(const struct op_job *job, const struct op_pod *pod)
{
    uint32_t pool = pod->kind == OP_LEARNER ? op_wanted_pool_index(&job->wanted, pod->pool) : 0;
    if (pod->kind == OP_SYNCER || pool == OP_POOL_NONE || !job->wanted.pools[pool].has_proven || !op_life_rolls(job)) {
        return false;
    }
    return pod->kind == OP_LEARNER ? pod->revision == job->proven->revisions[pool]
                                   : op_proven_has_evaluator(job) && pod->revision == job->proven->evaluator_revision;
}

bool op_proven_has_evaluator(const struct op_job *job)
{
    const struct op_wanted_pool *first = &job->wanted.pools[0];
    return first->has_proven && op_life_rolls(job) && is_halted(job, first);
}

const struct dl_spec *op_proven_spec(const struct turn *t, const struct op_change *start, struct dl_spec *room)
{
    bool is_evaluator = start->kind == OP_EVALUATOR;
    uint32_t pool = is_evaluator ? 0 : start->pool;
    bool uses_proven = is_evaluator ? op_proven_has_evaluator(t->job) : start->uses_proven && pool != OP_POOL_NONE;
    const struct op_proven_template *template =
        uses_proven ? find(t->job->proven, t->job->wanted.pools[pool].name) : NULL;
    if (template == NULL) {
        return t->spec;
    }
    apply(template, t->spec, pool, room);
    return room;
}

enum dl_gang_scheduler op_proven_scheduler(const struct op_job *job, const struct op_change *start)
{
    return start->uses_proven ? job->proven->schedulers[start->pool] : job->gangs[start->pool].scheduler;
}

/* --- restarts of the operator --- */

void op_proven_save(const struct op_job *job, struct dl_json_out *out)
{
    const struct op_job_proven *proven = job->proven;
    if (proven->count == 0 || !fits_status(proven)) {
        return;
    }
    dl_json_array_begin(out, "pools");
    for (uint32_t i = 0; i < job->wanted.pool_count; i++) {
        const struct op_proven_template *template = find(proven, job->wanted.pools[i].name);
        if (template != NULL) {
            dl_json_object_begin(out, NULL);
            dl_record_put(&template_record, template, DL_FORM_JOB, out);
            dl_json_put_text(out, "template", template->pool.template_json);
            if (job->wanted.pools[i].has_proven) {
                dl_record_put_object(&op_pool_edit_record, "edit", &template->edit, DL_FORM_JOB, out);
            }
            dl_json_object_end(out);
        }
    }
    dl_json_array_end(out);
}

void op_proven_init(struct op_job *job, const cJSON *saved)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, dl_json_member(saved, "pools"))
    {
        struct op_proven_template template = {.pool.template_json =
                                                  cJSON_GetStringValue(dl_json_member(item, "template"))};
        dl_record_parse(&template_record, item, &template);
        dl_record_parse(&op_pool_edit_record, dl_json_member(item, "edit"), &template.edit);
        const struct dl_pool_spec *pool = &template.pool;
        if (job->proven->count < DL_SPEC_POOLS_MAX && pool->pods_per_learner - 1 < DL_SPEC_PODS_MAX &&
            pool->min_pods <= pool->pods_per_learner && pool->pods_step > 0) {
            store(job->proven, template);
        }
    }
}

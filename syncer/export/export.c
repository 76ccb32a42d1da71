/* Reads weights and checkpoints from state folders (see export.h), also while syncers write to them. */
#include "syncer/export/export.h"

#include <assert.h>
#include <inttypes.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/buf.h"
#include "common/lineage.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "common/os/machine.h"
#include "common/spec/model_config.h"
#include "common/tape_db.h"
#include "common/tensor/layout.h"
#include "common/tensor/safetensors.h"
#include "syncer/export/artifacts.h"
#include "syncer/export/best.h"
#include "syncer/export/described.h"
#include "syncer/export/files.h"
#include "syncer/export/own_format.h"
#include "syncer/export/stored.h"
#include "syncer/export/tensors.h"
#include "syncer/store/chain.h"
#include "syncer/store/known.h"

#define PATH_BYTES 4096
#define TRIES 20 /* How often the newest versions are looked up again when one was replaced while it was read. */
#define CLOCK_BYTES_MAX (DL_SPEC_FRAGMENTS_MAX * 24)

/* An export that is under way. */
struct job {
    const struct sy_export_options *options;
    struct dl_tape_db tapes[DL_SPEC_SHARDS_MAX];
    char name[DL_SPEC_NAME_MAX];
    const char *out;     /* The folder that has been claimed for the export. */
    bool had_export;     /* It holds a complete export from before. */
    uint64_t checkpoint; /* The id of the one that is exported; 0: the newest versions. */
    struct dl_layout *layout;
    uint64_t versions[DL_SPEC_FRAGMENTS_MAX]; /* To be read; 0: the fragment has none. */
    uint64_t total_bytes;                     /* The size of their files. */
};

/* --- the shards' databases ---------------------------------------------------------------------------------------- */

static enum dl_rc open_all(struct job *job, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (uint32_t s = 0; s < job->options->dir_count && rc == DL_OK; s++) {
        rc = dl_tape_db_open(&job->tapes[s], job->options->dirs[s], err);
    }
    return rc;
}

static void close_all(struct job *job)
{
    for (uint32_t s = 0; job->options != NULL && s < job->options->dir_count; s++) {
        dl_tape_db_close(&job->tapes[s]);
    }
    dl_layout_free(job->layout);
}

/* Reads job and layout, and checks that the folder belongs to this shard. */
static enum dl_rc read_job(struct job *job, uint32_t shard, struct dl_err *err)
{
    uint32_t wanted = job->options->first_shard + shard;
    DL_AUTO_QUERY *row = NULL;
    enum dl_rc rc = dl_tape_db_query(&job->tapes[shard],
                                     "SELECT (SELECT value FROM meta WHERE key = 'job'),"
                                     " (SELECT value FROM meta WHERE key = 'shard')",
                                     &row, err);
    if (rc != DL_OK) {
        return rc;
    }
    const char *name = sqlite3_step(row) == SQLITE_ROW ? (const char *)sqlite3_column_text(row, 0) : NULL;
    const char *number = name == NULL ? NULL : (const char *)sqlite3_column_text(row, 1);
    if (number == NULL) {
        return dl_err_set(err, DL_ENOTFOUND, "%s has no committed version yet", job->options->dirs[shard]);
    }
    if (strtoul(number, NULL, 10) != wanted) {
        return dl_err_set(err, DL_EINVAL, "%s is of shard %s, not %u: name the folders in the order of their shards",
                          job->options->dirs[shard], number, wanted);
    }
    snprintf(job->name, sizeof job->name, "%s", name);
    return job->layout == NULL ? dl_tape_db_layout(&job->tapes[shard], &job->layout, err) : DL_OK;
}

static enum dl_rc open_job(struct job *job, const struct sy_export_options *options, struct dl_err *err)
{
    *job = (struct job){.options = options};
    enum dl_rc rc = open_all(job, err);
    for (uint32_t s = 0; rc == DL_OK && s < options->dir_count; s++) {
        rc = read_job(job, s, err);
    }
    return rc;
}

/* --- checkpoints -------------------------------------------------------------------------------------------------- */

/* Finds or inserts a checkpoint in a list that has the newest first. NULL: it is new, and cannot be inserted. */
static struct sy_export_checkpoint *place_of(uint64_t id, bool may_insert, struct sy_export_checkpoint *all,
                                             uint32_t *count)
{
    uint32_t at = 0;
    while (at < *count && all[at].id > id) {
        at++;
    }
    if (at < *count && all[at].id == id) {
        return &all[at];
    }
    if (!may_insert || *count == SY_EXPORT_CHECKPOINTS_MAX) {
        return NULL;
    }
    memmove(&all[at + 1], &all[at], ((*count)++ - at) * sizeof *all);
    all[at] = (struct sy_export_checkpoint){
        .id = id, .is_complete = true, .is_automatic = sy_checkpoint_is_automatic(id), .loss = NAN};
    sy_checkpoint_id_text(id, all[at].id_text);
    return &all[at];
}

/* The first shard decides what is good. It also deletes from the bucket, which the others notice later. */
static void add_shard(const struct sy_known *known, uint32_t shard, struct sy_export_checkpoint *all, uint32_t *count)
{
    for (uint32_t i = known->count; i-- > 0;) {
        const struct sy_known_checkpoint *one = &known->items[i];
        struct sy_export_checkpoint *to = place_of(one->id, shard == 0 || one->is_local, all, count);
        if (to == NULL) {
            continue;
        }
        to->volumes |= (uint64_t)one->is_local << shard;
        to->rounds += one->rounds;
        to->tokens = DL_MAX(to->tokens, one->tokens);
        to->wall_ns = to->wall_ns != 0 ? to->wall_ns : one->wall_ns;
        to->is_complete = to->is_complete && one->is_complete;
        to->loss = isnan(to->loss) ? one->loss : to->loss;
        if (shard == 0) {
            to->is_in_bucket = one->is_in_bucket;
            to->is_good = sy_good_is(known, one);
            snprintf(to->name, sizeof to->name, "%s", one->name);
        }
    }
}

static enum dl_rc read_list(const struct job *job, struct sy_export_checkpoint *all, uint32_t *count,
                            struct dl_err *err)
{
    DL_AUTO_FREE struct sy_known *known = malloc(sizeof *known);
    if (known == NULL) {
        return dl_err_set(err, DL_ENOMEM, "listing checkpoints: no memory");
    }
    enum dl_rc rc = DL_OK;
    for (uint32_t s = 0; rc == DL_OK && s < job->options->dir_count; s++) {
        rc = sy_known_read(job->tapes[s].db, job->options->dirs[s], known, err);
        if (rc == DL_OK) {
            add_shard(known, s, all, count);
        }
    }
    return rc;
}

static char *clock_text(const struct job *job)
{
    struct dl_buf text;
    dl_buf_init(&text, CLOCK_BYTES_MAX);
    for (uint32_t p = 0; p < job->layout->fragment_count; p++) {
        dl_buf_puts(&text, p == 0 ? "v" : ".");
        if (job->versions[p] > 0) {
            dl_buf_printf(&text, "%" PRIu64, job->versions[p]);
        } else {
            dl_buf_puts(&text, "?");
        }
    }
    return dl_buf_take(&text);
}

/* Finds the versions of a checkpoint, or the newest ones (`id` 0). */
static enum dl_rc read_parts(struct job *job, uint64_t id, struct dl_err *err)
{
    memset(job->versions, 0, sizeof job->versions);
    enum dl_rc rc = DL_OK;
    for (uint32_t s = 0; rc == DL_OK && s < job->options->dir_count; s++) {
        DL_AUTO_QUERY *statement = NULL;
        rc = id == 0 ? dl_tape_db_query(&job->tapes[s],
                                        "SELECT fragment, max(version) FROM commits WHERE kept = 1 GROUP BY fragment",
                                        &statement, err)
                     : dl_tape_db_query(
                           &job->tapes[s],
                           "SELECT c.fragment, c.version FROM checkpoint_fragments p JOIN commits c"
                           " ON c.fragment = p.fragment AND c.version = p.version AND c.kept = 1 WHERE p.id = ?",
                           &statement, err);
        if (rc == DL_OK && id != 0) {
            SQL_BIND(statement, SQL_INT(id));
        }
        while (rc == DL_OK && sqlite3_step(statement) == SQLITE_ROW) {
            uint32_t fragment = (uint32_t)sqlite3_column_int(statement, 0);
            if (fragment < job->layout->fragment_count) {
                job->versions[fragment] = (uint64_t)sqlite3_column_int64(statement, 1);
            }
        }
    }
    return rc;
}

enum dl_rc sy_export_list(const struct sy_export_options *options, struct sy_export_checkpoint **out, uint32_t *count,
                          struct dl_err *err)
{
    struct job *job = calloc(1, sizeof *job);
    struct sy_export_checkpoint *all = calloc(SY_EXPORT_CHECKPOINTS_MAX, sizeof *all);
    *count = 0;
    enum dl_rc rc = job == NULL || all == NULL ? dl_err_set(err, DL_ENOMEM, "listing checkpoints: no memory")
                                               : open_job(job, options, err);
    rc = rc == DL_OK ? read_list(job, all, count, err) : rc;
    for (uint32_t i = 0; rc == DL_OK && i < *count; i++) {
        rc = read_parts(job, all[i].id, err);
        all[i].clock = clock_text(job);
    }
    if (job != NULL) {
        close_all(job);
    }
    free(job);
    if (rc != DL_OK) {
        sy_export_free(all, *count);
        return rc;
    }
    *out = all;
    return DL_OK;
}

void sy_export_free(struct sy_export_checkpoint *checkpoints, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        free(checkpoints[i].clock);
    }
    free(checkpoints);
}

enum dl_rc sy_export_job(const struct sy_export_options *options, char name[DL_SPEC_NAME_MAX],
                         struct dl_layout **layout, struct dl_err *err)
{
    DL_AUTO_FREE struct job *job = calloc(1, sizeof *job);
    if (job == NULL) {
        return dl_err_set(err, DL_ENOMEM, "reading the job: no memory");
    }
    enum dl_rc rc = open_job(job, options, err);
    if (rc == DL_OK) {
        memcpy(name, job->name, sizeof job->name);
        *layout = dl_take(job->layout);
    }
    close_all(job);
    return rc;
}

/* --- weights ------------------------------------------------------------------------------------------------------ */

static enum dl_rc provide_file(void *context, uint32_t p, const struct sy_chain_link *link, struct dl_err *err)
{
    const struct job *job = context;
    const struct sy_export_file file = {.shard = p % job->options->dir_count,
                                        .name = link->file,
                                        .bytes = sy_chain_link_bytes(link, &job->layout->fragments[p]),
                                        .total_bytes = job->total_bytes};
    return job->options->provide(job->options->context, &file, err);
}

/* A missing chain is reported when its fragment is read. */
static void count_bytes(struct job *job)
{
    job->total_bytes = 0;
    for (uint32_t p = 0; p < job->layout->fragment_count; p++) {
        SY_AUTO_CHAIN chain = {0};
        struct dl_err ignored;
        (void)!sy_chain_find(job->tapes[p % job->options->dir_count].db, p, job->versions[p], 0, &chain, &ignored);
        for (uint32_t i = 0; i < chain.count; i++) {
            job->total_bytes += sy_chain_link_bytes(&chain.links[i], &job->layout->fragments[p]);
        }
    }
}

static enum dl_rc read_fragment(struct job *job, uint32_t p, float *fragment, struct dl_err *err)
{
    uint32_t shard = p % job->options->dir_count;
    if (job->versions[p] == 0) {
        return dl_err_set(err, DL_ENOTFOUND, "%s has no version of fragment %u to export", job->options->dirs[shard],
                          p);
    }
    const struct sy_chain_source source = {.db = job->tapes[shard].db,
                                           .dir = job->options->dirs[shard],
                                           .provide = job->options->provide != NULL ? provide_file : NULL,
                                           .context = job};
    struct sy_chain_target target = {.fragment = p,
                                     .version = job->versions[p],
                                     .parameters = fragment,
                                     .parameters_bytes = job->layout->fragments[p].padded_elements * sizeof(float)};
    return sy_chain_read(&source, &target, err);
}

static enum dl_rc read_all(struct job *job, uint64_t id, float *const *tensors, float *fragment, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (int tries = 0; tries < TRIES; tries++) {
        rc = read_parts(job, id, err);
        count_bytes(job);
        for (uint32_t p = 0; rc == DL_OK && p < job->layout->fragment_count; p++) {
            rc = read_fragment(job, p, fragment, err);
            if (rc == DL_OK) {
                dl_layout_scatter(job->layout, p, fragment, tensors);
            }
        }
        if (rc != DL_ECORRUPT || id != 0 || job->options->provide != NULL) {
            break; /* Otherwise one of the newest versions may have been replaced while it was read. */
        }
    }
    return rc;
}

static enum dl_rc write_weights(const struct job *job, const float *const *tensors, char *checkpoint,
                                struct sy_exported *exported, struct dl_err *err)
{
    uint32_t *files = &exported->files;
    char name[DL_SPEC_NAME_MAX];
    static char format[] = "format", pt[] = "pt", job_key[] = "job", checkpoint_key[] = "checkpoint",
                versions[] = "versions";
    snprintf(name, sizeof name, "%s", job->name);
    const struct dl_safetensors_pair metadata[] = {
        {format, pt}, {job_key, name}, {versions, exported->clock}, {checkpoint_key, checkpoint}};
    const char *out = job->out;
    uint64_t bytes_max =
        job->options->file_bytes_max != 0 ? job->options->file_bytes_max : DL_SAFETENSORS_FILE_BYTES_MAX;
    uint32_t pairs = checkpoint[0] != 0 ? 4 : 3;
    struct sy_described described;
    const struct dl_description *model = &described.model;
    enum dl_rc rc = sy_described_init(&job->tapes[0], job->checkpoint, job->layout, tensors, &described, err);
    if (rc == DL_OK && model->tensor_count == 0) {
        rc = dl_safetensors_write_folder(out, bytes_max, job->layout->tensors, tensors, job->layout->tensor_count,
                                         metadata, pairs, files, err);
    } else if (rc == DL_OK) {
        rc = dl_safetensors_write_items(out, bytes_max, model->tensors, model->tensor_count, metadata, pairs, files,
                                        err);
        rc = rc == DL_OK ? sy_adapter_write(&described.adapter, out, metadata, pairs, err) : rc;
        if (rc == DL_OK) {
            sy_own_format_write(model, &described.files, out, metadata, pairs);
        }
        exported->has_adapter = described.adapter.tensor_count > 0;
        rc = rc == DL_OK ? sy_export_files(&described.files, out, job->had_export, err) : rc;
        exported->has_config = dl_described_files_find(&described.files, "config.json") != NULL;
    }
    sy_described_release(&described);
    return rc;
}

/* Writes the configuration of the job's model, if the tensors are that model's and their trainer described none. */
static enum dl_rc write_config(const struct job *job, bool *is_there, struct dl_err *err)
{
    char path[PATH_BYTES];
    snprintf(path, sizeof path, "%s/config.json", job->out);
    struct dl_spec *spec = NULL;
    enum dl_rc rc = dl_tape_db_job(&job->tapes[0], &spec, err);
    if (rc == DL_OK && !*is_there && !dl_export_folder_has_config(job->out) &&
        dl_model_config_fits(&spec->training.model, job->layout->tensors, job->layout->tensor_count)) {
        rc = dl_model_config_write(&spec->training.model, path, err);
    }
    *is_there = access(path, F_OK) == 0;
    dl_spec_free(spec);
    return rc;
}

/* Describes the checkpoint `id`, or the newest versions. The run stays unknown for the snapshots of older syncers,
 * which lack both `epochs` and `totals`. */
static enum dl_rc make_label(const struct job *job, uint64_t id, struct dl_export_label *label, struct dl_err *err)
{
    const struct dl_tape_db *tape = &job->tapes[0];
    DL_AUTO_QUERY *row = NULL;
    struct dl_spec *spec = NULL;
    *label = (struct dl_export_label){0};
    memcpy(label->job, job->name, sizeof label->job);
    if (sqlite3_table_column_metadata(tape->db, NULL, "epochs", NULL, NULL, NULL, NULL, NULL, NULL) == SQLITE_ERROR) {
        return DL_OK;
    }
    enum dl_rc rc = dl_lineage_run(tape, &label->run, err);
    if (rc == DL_OK) {
        rc = dl_tape_db_query(
            tape,
            "SELECT coalesce(c.tokens, t.tokens), coalesce(c.rounds_merged = t.rounds_merged, 1) FROM (SELECT 1)"
            " LEFT JOIN totals t LEFT JOIN checkpoints c ON c.id = ?",
            &row, err);
    }
    rc = rc == DL_OK ? dl_tape_db_job(tape, &spec, err) : rc;
    if (rc == DL_OK) {
        SQL_BIND(row, SQL_INT(id));
        rc = sqlite3_step(row) == SQLITE_ROW ? DL_OK : dl_tape_db_fail(tape, "the totals", err);
        label->tokens = (uint64_t)sqlite3_column_int64(row, 0);
        label->token_budget = spec->training.token_budget;
        label->round_budget = spec->training.round_budget;
        label->is_finished = job->options->has_succeeded && sqlite3_column_int(row, 1) != 0;
    }
    dl_spec_free(spec);
    return rc;
}

static enum dl_rc export_job(struct job *job, char *checkpoint, struct sy_exported *out, struct dl_err *err)
{
    assert(job->layout != NULL);
    DL_AUTO_FREE float *fragment = dl_alloc_aligned(job->layout->padded_elements_max * sizeof(float));
    if (fragment == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for %" PRIu64 " parameters", job->layout->padded_elements_max);
    }
    struct sy_tensors tensors;
    enum dl_rc rc = sy_tensors_init(job->layout, dl_machine_memory() / 4 * 3, job->out, &tensors, err);
    rc = rc == DL_OK ? read_all(job, job->checkpoint, tensors.values, fragment, err) : rc;
    if (rc == DL_OK) {
        out->clock = clock_text(job);
        rc = out->clock == NULL ? dl_err_set(err, DL_ENOMEM, "no memory")
                                : write_weights(job, (const float *const *)tensors.values, checkpoint, out, err);
    }
    rc = rc == DL_OK ? write_config(job, &out->has_config, err) : rc;
    sy_tensors_release(&tensors);
    return rc;
}

/* Writes the syncers' weights into a claimed folder, and labels it. */
static enum dl_rc export_to(struct job *job, const char *folder, const struct dl_export_label *label, char *checkpoint,
                            struct sy_exported *out, struct dl_err *err)
{
    struct dl_export_label earlier = {0};
    job->out = folder;
    job->had_export = dl_export_label_read(folder, &earlier) && earlier.tokens > 0;
    dl_export_folder_tidy(folder);
    enum dl_rc rc = export_job(job, checkpoint, out, err);
    if (rc == DL_OK && job->had_export && earlier.tokens != label->tokens) {
        rc = sy_export_retire_saved_weights(folder, err);
    }
    return rc == DL_OK ? dl_export_label_write(folder, label, err) : rc;
}

static enum dl_rc export_with_chosen(struct job *job, const char *chosen, const struct dl_export_label *label,
                                     char *checkpoint, struct sy_exported *out, struct dl_err *err)
{
    char path[PATH_MAX], last[PATH_MAX];
    dl_export_folder_tidy(out->folder);
    dl_path_join(out->folder, SY_BEST_LAST_FOLDER, path);
    enum dl_rc rc = dl_export_folder_claim(path, label, DL_EXPORT_OWNED, last, err);
    rc = rc == DL_OK ? export_to(job, last, label, checkpoint, out, err) : rc;
    job->out = NULL;
    rc = rc == DL_OK ? sy_best_export(chosen, out->folder, err) : rc;
    return rc == DL_OK ? dl_export_label_write(out->folder, label, err) : rc;
}

static enum dl_rc export_folders(const struct sy_export_options *options, uint64_t id, char *checkpoint,
                                 struct sy_exported *out, struct dl_err *err)
{
    struct job *job = calloc(1, sizeof *job);
    if (job == NULL) {
        return dl_err_set(err, DL_ENOMEM, "exporting: no memory");
    }
    char chosen[PATH_MAX];
    const char *artifacts = options->artifacts != NULL ? options->artifacts : options->dirs[0];
    struct dl_export_label label = {0};
    enum dl_rc rc = open_job(job, options, err);
    rc = rc == DL_OK ? make_label(job, id, &label, err) : rc;
    rc = rc == DL_OK ? dl_export_folder_claim(options->out, &label, options->policy, out->folder, err) : rc;
    rc = rc == DL_OK ? dl_export_folder_spare_finished(out->folder, &label, options->policy, err) : rc;
    job->checkpoint = id;
    if (rc == DL_OK) {
        out->is_chosen = label.is_finished && id == 0 && sy_best_find(artifacts, chosen);
        rc = out->is_chosen ? export_with_chosen(job, chosen, &label, checkpoint, out, err)
                            : export_to(job, out->folder, &label, checkpoint, out, err);
    }
    if (rc == DL_OK) {
        sy_export_artifacts(artifacts, out->folder, label.run, stderr);
    }
    close_all(job);
    free(job);
    return rc;
}

/* The bucket's copies stand in for the folders that lack the checkpoint. */
static enum dl_rc export_checkpoint(const struct sy_export_options *options, struct sy_export_checkpoint *found,
                                    struct sy_exported *out, struct dl_err *err)
{
    char scratch[PATH_MAX], name[32];
    struct sy_export_options whole = *options;
    whole.artifacts = options->artifacts != NULL ? options->artifacts : options->dirs[0];
    DL_AUTO_FREE char *copies = calloc(options->dir_count, PATH_MAX);
    if (copies == NULL) {
        return dl_err_set(err, DL_ENOMEM, "exporting: no memory");
    }
    dl_folder_remove(dl_path_join(options->out, ".diloco-bucket", scratch)); /* Left by an interrupted export. */
    enum dl_rc rc = DL_OK;
    for (uint32_t s = 0; rc == DL_OK && s < options->dir_count; s++) {
        if ((found->volumes >> s & 1) == 0) {
            const struct sy_stored stored = {.state_dir = options->dirs[s], .shard = s, .id = found->id};
            snprintf(name, sizeof name, "shard-%u", s);
            whole.dirs[s] = dl_path_join(scratch, name, copies + (size_t)s * PATH_MAX);
            rc = sy_stored_download(&stored, whole.dirs[s], err);
        }
    }
    rc = rc == DL_OK ? export_folders(&whole, found->id, found->id_text, out, err) : rc;
    dl_folder_remove(scratch);
    return rc;
}

enum dl_rc sy_export_weights(const struct sy_export_options *options, struct sy_exported *out, struct dl_err *err)
{
    struct sy_export_checkpoint found = {0};
    *out = (struct sy_exported){0};
    if (options->checkpoint == NULL) {
        return export_folders(options, 0, found.id_text, out, err);
    }
    enum dl_rc rc = sy_export_find(options, true, &found, err);
    return rc == DL_OK ? export_checkpoint(options, &found, out, err) : rc;
}

void sy_exported_print(const struct sy_exported *exported, const char *folder)
{
    if (exported->is_chosen) {
        printf("weights: %s, the script's best model\nlast ", folder);
    }
    printf("weights: %s%s/model.safetensors%s", folder, exported->is_chosen ? "/" SY_BEST_LAST_FOLDER : "",
           exported->files > 1 ? ".index.json" : "");
    if (exported->files > 1) {
        printf(", in %u files", exported->files);
    }
    puts(exported->has_adapter ? ", and the adapter in PEFT's format" : "");
    fflush(stdout);
}

/* dl_export_folder: keeps one run's export from replacing another's, and unfinished weights from replacing
 * finished ones.
 *
 * Every export has a label, lineage.json, that names its run (lineage.h). A writer reads the label first, and the
 * policy says what happens if it is another run's. The functions that take a folder do I/O; any thread. */
#ifndef DL_COMMON_EXPORT_FOLDER_H
#define DL_COMMON_EXPORT_FOLDER_H

#include <limits.h>

#include "common/buf.h"
#include "common/spec/spec.h"

#define DL_EXPORT_LABEL "lineage.json"
#define DL_EXPORT_LABEL_BYTES_MAX 4096
#define DL_EXPORT_SUBFOLDER "run-" /* Followed by the id of the run whose export it holds. */
#define DL_EXPORT_SUBFOLDER_MAX 32
#define DL_EXPORT_UNFINISHED DL_EXPORT_SUBFOLDER "unfinished" /* For unfinished weights beside finished ones. */
/* One line for each file: its CRC-32 as eight hex digits, a space, and its name. The Python package reads it, too. */
#define DL_EXPORT_FILES_LIST ".exported"
#define DL_EXPORT_CHECKSUM_DIGITS 8
#define DL_EXPORT_DATA_SUFFIXES "json,txt,model,jinja,tiktoken,spm,codes"
#define DL_EXPORT_PATH_MAX 64 /* For a file in a subfolder, with the final zero. A download can name no longer one. */
/* The weights in a library's own format beside the export, such as a PEFT adapter: one relative path on each line. */
#define DL_EXPORT_SAVED_WEIGHTS_LIST ".saved-weights"

struct dl_export_label {
    char job[DL_SPEC_NAME_MAX];
    uint64_t run; /* 0: unknown, because the syncer is older or has no state folder. */
    uint64_t tokens;
    uint64_t token_budget, round_budget; /* The job's, at the time. */
    bool is_finished;                    /* The job has succeeded with these weights. */
};

enum dl_export_policy {
    DL_EXPORT_EXCLUSIVE, /* A folder that a user chose: another run's weights are an error. */
    DL_EXPORT_OWNED,     /* The run's own folder: another run's export moves into a subfolder. */
    DL_EXPORT_SHARED,    /* A volume or bucket: the same, but a finished export stays, and ours takes the subfolder. */
};
/* The policy that DL_ENV_EXPORT_FOLDER selects. */
enum dl_export_policy dl_export_policy_of_environment(void);

enum dl_export_step { DL_EXPORT_WRITE, DL_EXPORT_MOVE_THEIRS, DL_EXPORT_USE_SUBFOLDER, DL_EXPORT_REFUSE };
/* Decides how `run` exports to a place that holds the export `found`. Pure. */
enum dl_export_step dl_export_decide(const struct dl_export_label *found, uint64_t run, enum dl_export_policy policy);

/* Whether a file name is that of exported weights. */
bool dl_export_is_weights(const char *name);
/* Whether a learner may add this file: configuration or tokenizer data, but neither code nor weights. */
bool dl_export_is_data_file(const char *name);
/* Whether a learner may ask for a further file of weights with this name. */
bool dl_export_is_saved_weights(const char *name);
/* Whether this is one of those two kinds in a subfolder, as some libraries keep a model's parts. */
bool dl_export_is_nested(const char *name);
const char *dl_export_subfolder(uint64_t run, char out[DL_EXPORT_SUBFOLDER_MAX]); /* Returns `out`. */

/* Each returns the next name in one of the two lists, or NULL at its end, and skips what is malformed or leads out of
 * the folder. They cut `*text`, which may be NULL, into lines. */
const char *dl_export_next_file(char **text, uint32_t *checksum);
const char *dl_export_next_saved_weights(char **text);

/* Appends the nested files that the folder has and that its two lists name, each followed by a zero. */
void dl_export_list_nested(const char *folder, struct dl_buf *names);
DL_MUST_CHECK enum dl_rc dl_export_make_parent(const char *path, struct dl_err *err);

/* Returns false if `text` is not a label. */
bool dl_export_label_parse(const char *text, struct dl_export_label *out);
/* Returns false if the folder has no valid label. */
bool dl_export_label_read(const char *folder, struct dl_export_label *out);
/* Whether a claimed folder has a config.json from an earlier export. The built-in model's cannot change during a run,
 * so that file stays, with the user's edits. */
bool dl_export_folder_has_config(const char *folder);
/* Call after the weights are written. An unknown run gets no label. */
DL_MUST_CHECK enum dl_rc dl_export_label_write(const char *folder, const struct dl_export_label *label,
                                               struct dl_err *err);

/* Prepares `folder` for an export of the label's run, and returns in `out` the existing folder to write to.
 * DL_EEXISTS: the policy refuses, and nothing was changed. */
DL_MUST_CHECK enum dl_rc dl_export_folder_claim(const char *folder, const struct dl_export_label *label,
                                                enum dl_export_policy policy, char out[PATH_MAX], struct dl_err *err);
/* Call on a claimed folder before writing weights. If they are unfinished and the folder's are finished, `folder`
 * becomes its claimed subfolder DL_EXPORT_UNFINISHED. DL_EEXISTS: the policy is exclusive, and allows no subfolder. */
DL_MUST_CHECK enum dl_rc dl_export_folder_spare_finished(char folder[PATH_MAX], const struct dl_export_label *label,
                                                         enum dl_export_policy policy, struct dl_err *err);
/* Removes the partial weights that killed exports have left in a claimed folder. */
void dl_export_folder_tidy(const char *folder);

#endif

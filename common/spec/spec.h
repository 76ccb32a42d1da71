/* dl_spec: a DecoupledDiLoCoJob, parsed, with defaults filled in and every bound checked.
 *
 * The same manifest (YAML or JSON) that `kubectl apply` takes. Names, types, defaults, bounds and one-line
 * documentation of all fields stand in ONE table (spec_table.c); parser, CRD schema, `--explain` and docs are made from
 * it.
 *
 * Pure but for dl_spec_load (reads a file). Any thread. A spec is read-only once parsed; dl_spec_free releases it. */
#ifndef DL_COMMON_SPEC_SPEC_H
#define DL_COMMON_SPEC_SPEC_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/path_list.h"

#define DL_SPEC_API_VERSION "diloco.dev/v1alpha1"
#define DL_SPEC_KIND "DecoupledDiLoCoJob"
#define DL_SPEC_BYTES_MAX (1024 * 1024) /* A manifest larger than this is refused before it is parsed. */
#define DL_SPEC_WEIGHTS_MAX 1024
#define DL_SPEC_PATHS_MAX 4096 /* In one list; a folder or pattern stands for any number of files. */
#define DL_SPEC_POOLS_MAX 16
#define DL_SPEC_NAME_MAX 64     /* Bytes with the terminating zero: a DNS label has at most 63. */
#define DL_SPEC_JOB_NAME_MAX 45 /* Characters of a job's name, so that names made from it stay DNS labels. */
#define DL_SPEC_TEXT_MAX 256
#define DL_SPEC_LEARNERS_MAX 1024
#define DL_SPEC_PODS_MAX 1024 /* Pods of one learner. */
#define DL_SPEC_FRAGMENTS_MAX 512
#define DL_SPEC_SHARDS_MAX 64
#define DL_WARMUP_BY_LENGTH (-1)  /* sync.warmup.steps: a share of the run's inner steps ... */
#define DL_WARMUP_STEPS_MAX 1000u /* ... and so many at most. */

enum dl_data_format { DL_DATA_AUTO, DL_DATA_TEXT, DL_DATA_JSONL, DL_DATA_BYTES, DL_DATA_BIN_U16, DL_DATA_BIN_U32 };
enum dl_budget_unit { DL_UNIT_TOKENS, DL_UNIT_SAMPLES };
enum dl_stage { DL_STAGE_AUTO, DL_STAGE_PRETRAINING, DL_STAGE_FINE_TUNING }; /* Stored and sent: never renumber. */
enum dl_inner_type { DL_INNER_ADAMW, DL_INNER_MUON };
enum dl_layout_kind { DL_LAYOUT_BALANCED, DL_LAYOUT_STRIDED, DL_LAYOUT_LAYER, DL_LAYOUT_TENSOR };
enum dl_sync_mode { DL_SYNC_DECOUPLED, DL_SYNC_SYNCHRONOUS };
enum dl_grace_mode { DL_GRACE_ADAPTIVE, DL_GRACE_FIXED, DL_GRACE_NONE };
/* Whom learners belong to: people who know each other, or anybody. */
enum dl_trust { DL_TRUST_KNOWN, DL_TRUST_OPEN, DL_TRUST_FULL };
#define DL_OWNERS_LEARNER 0u /* With DL_TRUST_OPEN the job begins with what this one brings. */
enum dl_merge_method { DL_MERGE_MEAN, DL_MERGE_RDA };
enum dl_weighting { DL_WEIGHT_TOKENS, DL_WEIGHT_EQUAL };
enum dl_outer_type { DL_OUTER_NESTEROV, DL_OUTER_SGD, DL_OUTER_ADAMW, DL_OUTER_LION };
enum dl_merge_rule {                    /* Stored with jobs: never renumber. See rule.h. */
                     DL_RULE_PLAIN = 1, /* sync.merge.method and sync.outerOptimizer as they are written. */
                     DL_RULE_IDLE_EXPERTS =
                         2, /* The same, but RDA yields to the mean in experts that most learners did not train. */
                     DL_RULE_ORTHOGONAL =
                         3,                /* The mean of orthogonalized outer gradients, with a scheduled momentum. */
                     DL_RULE_MEASURED = 4, /* The same exchange, but the syncer measures the gain of each tensor. */
                     DL_RULE_COMPACT = 5,  /* Like that, with a 16-bit momentum and an 8-bit residual. */
                     DL_RULE_FAITHFUL = 6, /* Like that, but the step amplifies only what the learners learned. */
                     DL_RULE_TRUSTING = 7, /* Like that, and trusted learners count by the work that they report. */
};
/* Wire values: never renumber. */
enum dl_codec { DL_CODEC_NONE, DL_CODEC_BF16, DL_CODEC_INT8, DL_CODEC_INT4, DL_CODEC_INT2 };
enum dl_apply_mode { DL_APPLY_OVERWRITE, DL_APPLY_REBASE };

/* A count, or a share of something: quorum: 3, quorum: "75%". */
struct dl_count_or_percent {
    uint32_t value;
    bool is_percent;
};

struct dl_model_spec {   /* Decoder-only transformer. */
    uint32_t vocab_size; /* 256: bytes. */
    uint32_t width;      /* Model dimension; heads divide it. */
    uint32_t layers;
    uint32_t heads;
    uint32_t kv_heads;        /* Grouped-query attention: divides `heads`. 0 in the manifest: as many as heads. */
    uint32_t ffn_width;       /* Hidden width of the gated MLP. 0 in the manifest: 8/3 width rounded up to 32. */
    uint32_t sequence_length; /* Tokens in a training sequence. */
    bool tied_embeddings;
    double rope_theta;
    struct {           /* Longer contexts as Llama 3.1 has them: slow rotations are slowed down further. */
        double factor; /* By so much; up to 1: not at all. */
        double low_frequency, high_frequency; /* Below and above so many turns in the original length: fully, not. */
        uint32_t original_length;             /* Tokens. */
    } rope_scaling;
    double norm_epsilon;
    double init_std; /* Standard deviation of initial weights. */
};

struct dl_data_spec {
    struct dl_path_list paths;            /* Files, folders, patterns; relative ones against the manifest's folder. */
    enum dl_data_format format;           /* auto: by the files' content, then by their names. */
    char text_field[DL_SPEC_NAME_MAX];    /* jsonl: the field of each line that holds the text. */
    uint32_t revision;                    /* Raised by people who have changed the data on purpose. */
    struct dl_path_list validation_paths; /* Held out instead of a tail of the data. */
    double validation_fraction;           /* Tail of the data, held out; never trained on. */
    uint32_t validation_sequences;        /* Sequences in one evaluation. */
    uint32_t lease_sequences; /* Positions of the data that a learner takes at once; 0: some hundred steps' worth. */
};

struct dl_inner_spec {
    double learning_rate;
    double min_learning_rate_ratio; /* Cosine decay ends at this share of learning_rate. */
    uint32_t warmup_steps;
    uint32_t decay_steps; /* 0 in the manifest: the steps that the token budget gives one learner. */
    double beta1, beta2, epsilon, weight_decay;
    double clip_norm; /* 0: no clipping. */
    enum dl_inner_type type;
};

struct dl_training_spec {
    uint64_t token_budget;    /* Over all learners; reached: the job has succeeded. */
    uint64_t round_budget;    /* Rounds over all fragments and shards; 0: none. */
    enum dl_budget_unit unit; /* What token_budget and all other token counts stand for. */
    enum dl_stage stage;
    uint64_t seed;
    uint32_t batch_sequences; /* Sequences a learner trains on in one inner step. */
    uint32_t threads;         /* Compute threads of a learner; 0: (cores / learners on this machine), at least 1. */
    struct dl_model_spec model;
    char initial_weights
        [DL_SPEC_WEIGHTS_MAX]; /* A folder or file, placed as the data's paths are; empty: random ones. */
    struct dl_data_spec data;
    struct dl_inner_spec inner;
    double evaluation_seconds; /* Least time between two evaluations of the global model; 0: only the last. */
};

struct dl_sync_spec {
    enum dl_sync_mode mode; /* decoupled: never waits. synchronous: learners wait for pull and update (DiLoCo forms). */
    uint32_t fragments;     /* P */
    enum dl_layout_kind layout;
    uint32_t interval; /* H, inner steps */
    uint32_t overlap;  /* tau, inner steps */
    struct {
        int64_t steps;     /* Inner steps of interval warm-up as written; 0: none. What holds is dl_warmup_steps. */
        uint32_t interval; /* Steps between two syncs of all fragments meanwhile. */
        struct dl_count_or_percent quorum; /* Percent: of the connected learners. */
        double wait_share;                 /* Share of the time that learners may stand still for merges. */
    } warmup;
    struct dl_count_or_percent quorum; /* K; percent: of learners.replicas. */
    enum dl_trust trust;
    double traffic_budget; /* Gigabytes an hour to and from other zones and sites; 0: none. */
    struct {
        enum dl_grace_mode mode;
        double margin;      /* gamma */
        double max_seconds; /* Fixed mode waits this long. */
    } grace;
    struct {
        enum dl_merge_method method;
        enum dl_merge_method embedding; /* For embedding and output-head tensors. */
        enum dl_weighting weighting;
        double staleness_decay; /* lambda; 0: off */
        uint32_t staleness_max; /* Versions a push's base may be behind; more is refused as stale_base. */
        double norm_limit; /* A push that is longer than so many times what is usual for its fragment is refused. */
    } merge;
    struct {
        enum dl_outer_type type;
        double learning_rate, momentum, beta2, epsilon, weight_decay;
    } outer;
    enum dl_codec compression;           /* What a push carries. */
    enum dl_codec broadcast_compression; /* An integer codec means quantized differences. */
    enum dl_apply_mode apply;
    double apply_alpha;          /* Streaming DiLoCo's mixing factor; 0: take Theta as it is. */
    double heartbeat_seconds;    /* <= 20 */
    double timeout_seconds;      /* No frame for so long: the connection counts as lost. */
    double join_timeout_seconds; /* A learner's wait for its first state. */
    double finish_seconds;       /* At the end: bound of the last merges. */
    enum dl_merge_rule rule;     /* No field of the manifest: dl_rule_resolve sets it. */
    /* Fields that the manifest leaves to the syncer (syncer/core/exchange/tuner.h), with values for fast links. */
    struct dl_sync_tuned {
        bool interval, overlap, compression, broadcast_compression, apply, staleness_max, outer_rate;
        bool outer, method, fragments, layout; /* These are left to DL_RULE_ORTHOGONAL, and false with other rules. */
    } tuned;
};

/* Whether the job uses the adaptive exchange with the learners that support it (docs/protocol.md). */
bool dl_sync_is_adaptive(const struct dl_sync_spec *sync);
/* The codecs of pushes and of whole versions that every learner understands. */
enum dl_codec dl_sync_push_codec(const struct dl_sync_spec *sync);
enum dl_codec dl_sync_version_codec(const struct dl_sync_spec *sync);

/* Who places the pods of a learner that has several: all of them or none. */
enum dl_gang_scheduler {
    DL_GANG_NONE, /* Each pod for itself. */
    DL_GANG_KUBERNETES,
    DL_GANG_VOLCANO,
    DL_GANG_COSCHEDULING,
    DL_GANG_KUEUE,
    DL_GANG_SCHEDULER_COUNT
};

struct dl_pool_spec {
    char name[DL_SPEC_NAME_MAX];
    uint32_t replicas;           /* The last pool has what the others leave of learners.replicas. */
    char site[DL_SPEC_NAME_MAX]; /* Where its learners run, for people; empty: unknown, or the zone of their nodes. */
    struct {
        bool enabled;
        uint32_t max; /* Learners of the pool, `replicas` included. */
        uint32_t pending_seconds, cooldown_seconds;
    } scavenge;
    struct {
        char pool[DL_SPEC_NAME_MAX]; /* Takes this pool's learners while they get no nodes; empty: none does. */
        uint32_t max;
    } fallback;
    uint32_t pods_per_learner; /* On a cluster; on one machine a learner is one process. */
    /* An elastic pool's learners have min_pods, min_pods + pods_step, ... pods_per_learner pods. 0: not elastic. */
    uint32_t min_pods, pods_step;
    struct {
        enum dl_gang_scheduler scheduler;
        char queue[DL_SPEC_NAME_MAX]; /* Empty: the scheduler's own choice. */
        char topology_key[320];       /* Label of nodes; empty: the pods of a learner may be anywhere. */
        uint32_t pending_seconds;
    } gang;
    char *template_json; /* PodTemplateSpec as written, or NULL. Owned by the spec. */
};

enum dl_update_strategy { DL_UPDATE_AUTO, DL_UPDATE_ROLLING, DL_UPDATE_ON_DELETE };

#define DL_AFTER_TRAINING_SECONDS 10800 /* The default: the time after which a busy learner counts as hung. */

struct dl_learners_spec {
    uint32_t min, max, replicas;
    bool has_max; /* The manifest sets `max`. */
    enum dl_update_strategy update_strategy;
    uint32_t after_training_seconds;
    uint32_t pool_count; /* At least 1: without pools in the manifest, one named "default". */
    struct dl_pool_spec pools[DL_SPEC_POOLS_MAX];
};

enum dl_expose_type {
    DL_EXPOSE_NONE,
    DL_EXPOSE_LOAD_BALANCER,
    DL_EXPOSE_INGRESS,
    DL_EXPOSE_GATEWAY,
    DL_EXPOSE_CLUSTER_IP,
};

enum dl_failover_mode { DL_FAILOVER_AUTO, DL_FAILOVER_ALWAYS, DL_FAILOVER_NEVER };

struct dl_expose_spec { /* How learners outside the cluster reach the syncers. */
    enum dl_expose_type type;
    char host[DL_SPEC_TEXT_MAX], class_name[DL_SPEC_TEXT_MAX], tls_secret_name[DL_SPEC_TEXT_MAX];
    char gateway[DL_SPEC_TEXT_MAX]; /* NAME or NAMESPACE/NAME. */
    char *annotations_json;         /* Owned by the spec; may be NULL. */
};

struct dl_evaluator_spec {       /* A user's evaluator on a cluster. Both members are owned by the spec. */
    struct dl_path_list command; /* Empty: there is none. */
    char *resources_json;        /* May be NULL. */
};

/* The most learners that the pools would run at once, with scavenging and fallbacks. */
uint32_t dl_pools_reach(const struct dl_learners_spec *learners);
#define DL_LEARNERS_MAX_PRESET 16u /* The least that an omitted learners.max means. */
/* The most fragments that sizing gives so many shards. */
uint32_t dl_shards_fragments_max(uint32_t shards);

struct dl_zone { /* Where a job's pods prefer to run. No field of the manifest: the operator sets it. */
    bool is_preferred;
    char name[DL_SPEC_NAME_MAX]; /* Empty: wherever its other pods are. */
};

struct dl_spec {
    char name[DL_SPEC_NAME_MAX];
    char namespace_name[DL_SPEC_NAME_MAX];
    bool suspend;
    int64_t ttl_seconds_after_finished; /* -1: keep. */
    int64_t active_deadline_seconds;    /* 0: none. */
    char invitation[DL_SPEC_TEXT_MAX];  /* A Secret's name; not empty: the job adds learners to a job elsewhere. */
    struct dl_training_spec training;
    struct dl_sync_spec sync;
    struct {
        uint32_t shards;
        char storage_size[32]; /* Kubernetes quantity. */
        char storage_class[DL_SPEC_NAME_MAX];
        bool allow_empty;          /* A syncer whose state is lost may start without it. */
        double checkpoint_seconds; /* Most time between two checkpoints that nobody asked for; 0: none. */
        bool keep_pushes;          /* Every merged push stays beside the versions, for replay of the merges alone. */
        uint16_t port;             /* First port on one machine; 0: any free one. In a cluster: the Service's. */
        enum dl_failover_mode failover;
        char *template_json;
        struct dl_expose_spec expose;
    } syncer;
    struct {
        char url[DL_SPEC_WEIGHTS_MAX]; /* Empty: the job uses no object storage. */
        char endpoint[DL_SPEC_TEXT_MAX];
        char secret_name[DL_SPEC_TEXT_MAX];
        uint32_t keep;
    } bucket;
    struct dl_learners_spec learners;
    struct dl_evaluator_spec evaluator;
    struct dl_zone zone;
};

/* Something valid that will probably disappoint; `text` says what, why, and which number would do. */
#define DL_SPEC_WARNINGS_MAX 16
#define DL_SPEC_PATH_MAX 64
struct dl_spec_warnings {
    uint32_t count;
    char path[DL_SPEC_WARNINGS_MAX][DL_SPEC_PATH_MAX]; /* The field: "spec.sync.interval". */
    char text[DL_SPEC_WARNINGS_MAX][DL_ERR_TEXT_MAX];  /* Begins with it. */
};

/* What there is to say about a spec that was accepted. Pure. */
void dl_spec_advise(const struct dl_spec *spec, struct dl_spec_warnings *out);

/* Parses a manifest of `size` bytes, YAML or JSON; `origin` names it in errors ("job.yaml"). On success `*out` is the
 * caller's to free. DL_EINVAL: text has line or field path, the value, and what is allowed. `warnings` may be NULL. */
DL_MUST_CHECK enum dl_rc dl_spec_parse(const char *text, size_t size, const char *origin, struct dl_spec **out,
                                       struct dl_spec_warnings *warnings, struct dl_err *err);

/* The same for a job as an API server keeps it: fields that this version does not know are passed over. The server has
 * refused what nobody knows, and has filled in defaults of a schema that may be newer. */
DL_MUST_CHECK enum dl_rc dl_spec_parse_stored(const char *text, size_t size, const char *origin, struct dl_spec **out,
                                              struct dl_err *err);

/* Reads and parses a file, or "-" for standard input. Of several jobs in it, "FILE#NAME" says which. Relative data
 * paths become absolute, seen from the file's folder (from a pipe: the working folder). */
DL_MUST_CHECK enum dl_rc dl_spec_load(const char *wanted, struct dl_spec **out, struct dl_spec_warnings *warnings,
                                      struct dl_err *err);

/* Puts `folder` in front of the data's relative paths, and of that of the initial weights. */
DL_MUST_CHECK enum dl_rc dl_spec_place_data(struct dl_spec *spec, const char *folder, struct dl_err *err);
/* The latter alone. */
DL_MUST_CHECK enum dl_rc dl_spec_place_weights(struct dl_spec *spec, const char *folder, struct dl_err *err);

/* DL_OK when `after` differs from `before` only in what may change while the job exists; DL_EINVAL names the first
 * field that may not. */
DL_MUST_CHECK enum dl_rc dl_spec_check_frozen(const struct dl_spec *before, const struct dl_spec *after,
                                              struct dl_err *err);

void dl_spec_free(struct dl_spec *spec); /* NULL is fine. */

/* The spec with all defaults filled in, as JSON text that dl_spec_parse takes back to an equal spec. Caller frees. */
DL_MUST_CHECK enum dl_rc dl_spec_to_json(const struct dl_spec *spec, char **out, struct dl_err *err);
/* The same for the event tape, which also records the syncer's own part of the merge rule (rule.h). */
DL_MUST_CHECK enum dl_rc dl_spec_to_tape_json(const struct dl_spec *spec, char **out, struct dl_err *err);

/* Rounds up for percents: 75 % of 3 is 3. At least 1, at most `of` (1 when `of` is 0). */
uint32_t dl_count_resolve(struct dl_count_or_percent count, uint32_t of);

/* Whole inner steps that the token budget gives each of `replicas` (0 counts as 1) learners. */
uint64_t dl_training_steps(const struct dl_training_spec *training, uint32_t replicas);

/* Tokens that all wanted learners (0 counts as 1) train on in one inner step. */
uint64_t dl_step_tokens(const struct dl_training_spec *training, uint32_t replicas);

/* Inner steps of interval warm-up of a job that begins as `spec` says: the number written, or three eighths of
 * the run's inner steps; 0: none. A job that has begun keeps its number (the syncer's state has it), whatever
 * becomes of the budget. */
uint32_t dl_warmup_steps(const struct dl_spec *spec);

/* Its stages: `steps` at warmup.interval; then the interval doubles, three times at most and below sync.interval, each
 * time for two ninths as many steps. */
#define DL_WARMUP_STAGES_MAX 4
struct dl_warmup {
    uint32_t count; /* 0: no warm-up. */
    struct {
        uint64_t end; /* In steps from the job's beginning. */
        uint32_t interval;
    } stages[DL_WARMUP_STAGES_MAX];
};
void dl_warmup_plan(const struct dl_sync_spec *sync, uint32_t steps, struct dl_warmup *out);
uint64_t dl_warmup_end(const struct dl_warmup *plan);   /* Steps in all. */
uint64_t dl_warmup_syncs(const struct dl_warmup *plan); /* Counts a sync of all fragments as one. */

/* Whether the spec asks for more training than these budgets allowed. A budget of 0 is no limit. */
static inline bool dl_spec_raises_budget(const struct dl_spec *spec, uint64_t tokens, uint64_t rounds)
{
    const struct dl_training_spec *now = &spec->training;
    return (tokens != 0 && (now->token_budget == 0 || now->token_budget > tokens)) ||
           (rounds != 0 && (now->round_budget == 0 || now->round_budget > rounds));
}

#endif

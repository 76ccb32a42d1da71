/* The table of all fields of a job's spec: path, type, default, bounds and one line of text each. Parser, schema and
 * reference are made from it. */
#include "common/spec/table.h"

#include <assert.h>
#include <stdint.h>
#include <string.h>

#include "common/mem.h"

/* In the order of the enums in spec.h. */
static const char *const formats[] = {"auto", "text", "jsonl", "bytes", "uint16", "uint32", NULL};
const char *const dl_unit_names[] = {"tokens", "samples", NULL};
static const char *const inners[] = {"adamw", "muon", NULL};
static const char *const layouts[] = {"balanced", "strided", "layer", "tensor", NULL};
static const char *const modes[] = {"decoupled", "synchronous", NULL};
static const char *const graces[] = {"adaptive", "fixed", "none", NULL};
static const char *const trusts[] = {"known", "open", "full", NULL};
static const char *const methods[] = {"mean", "rda", NULL};
static const char *const embedding_methods[] = {"average", "rda", NULL};
static const char *const weightings[] = {"tokens", "equal", NULL};
static const char *const stages[] = {"auto", "pretraining", "fine-tuning", NULL};
static const char *const outers[] = {"nesterov", "sgd", "adamw", "lion", NULL};
static const char *const codecs[] = {"none", "bf16", "int8", "int4", "int2", NULL};
const char *const dl_gang_scheduler_names[] = {"none", "kubernetes", "volcano", "coscheduling", "kueue", NULL};
static const char *const failovers[] = {"Auto", "Always", "Never", NULL};
static const char *const updates[] = {"Auto", "RollingUpdate", "OnDelete", NULL};
static const char *const exposures[] = {"None", "LoadBalancer", "Ingress", "Gateway", "ClusterIP", NULL};
static const char *const applies[] = {"overwrite", "rebase", NULL};

#define AT(member) offsetof(struct dl_spec, member)
#define BOOL(path, member, preset, text)                                                                               \
    {                                                                                                                  \
        path, DL_FIELD_BOOL, AT(member), 0, NULL, preset, 0, 1, 0, text                                                \
    }
#define U16(path, member, preset, min, max, text)                                                                      \
    {                                                                                                                  \
        path, DL_FIELD_U16, AT(member), 0, NULL, preset, min, max, 0, text                                             \
    }
#define U32(path, member, preset, min, max, flags, text)                                                               \
    {                                                                                                                  \
        path, DL_FIELD_U32, AT(member), 0, NULL, preset, min, max, flags, text                                         \
    }
#define U64(path, member, preset, min, flags, text)                                                                    \
    {                                                                                                                  \
        path, DL_FIELD_U64, AT(member), 0, NULL, preset, min, 9.2e18, flags, text                                      \
    }
#define I64(path, member, preset, min, max, flags, text)                                                               \
    {                                                                                                                  \
        path, DL_FIELD_I64, AT(member), 0, NULL, preset, min, max, flags, text                                         \
    }
#define F64(path, member, preset, min, max, flags, text)                                                               \
    {                                                                                                                  \
        path, DL_FIELD_F64, AT(member), 0, NULL, preset, min, max, flags, text                                         \
    }
#define ENUM(path, member, names, preset, flags, text)                                                                 \
    {                                                                                                                  \
        path, DL_FIELD_ENUM, AT(member), 0, names, preset, 0, 0, flags, text                                           \
    }
#define TEXT(path, member, preset, flags, text)                                                                        \
    {                                                                                                                  \
        path, DL_FIELD_STRING, AT(member), sizeof(((struct dl_spec *)0)->member), NULL, preset, 0, 0, flags, text      \
    }
#define COUNT(path, member, preset, text)                                                                              \
    {                                                                                                                  \
        path, DL_FIELD_COUNT, AT(member), 0, NULL, preset, 1, DL_SPEC_LEARNERS_MAX, 0, text                            \
    }
#define FROZEN DL_FIELD_FROZEN
#define PLAIN DL_FIELD_PLAIN

const struct dl_field dl_spec_fields[] = {
    BOOL("suspend", suspend, "false", "Stops all processes and keeps the state; false resumes the job."),
    I64("ttlSecondsAfterFinished", ttl_seconds_after_finished, "-1", -1, 1e9, 0,
        "Seconds until a finished job is deleted; -1: never."),
    I64("activeDeadlineSeconds", active_deadline_seconds, "0", 0, 1e9, 0,
        "Seconds after which a running job ends with result timeout; 0: never."),
    TEXT("invitation", invitation, "", DL_FIELD_ADDED | FROZEN,
         "Name of a Secret written by `diloco invite`. The pools then train the inviting job, whose settings replace "
         "sync and training, except for training.threads and any data paths and initial weights set here."),

    U64("training.tokenBudget", training.token_budget, NULL, 1, DL_FIELD_REQUIRED | DL_FIELD_SUFFIXED,
        "Total tokens to train on, over all learners. The job succeeds when they are used up."),
    ENUM("training.unit", training.unit, dl_unit_names, "tokens", FROZEN | DL_FIELD_ADDED,
         "What tokenBudget and the job's progress count. samples: items such as images; needs a custom trainer."),
    ENUM("training.stage", training.stage, stages, "auto", DL_FIELD_ADDED,
         "The default outer step orthogonalizes only in pretraining. auto: inferred from the initial weights, and from "
         "how far they move."),
    U64("training.roundBudget", training.round_budget, "0", 0, 0,
        "Rounds that a syncer merges before the job ends; 0: no limit."),
    U64("training.seed", training.seed, "1", 0, FROZEN, "Random seed for the initial weights and the data order."),
    U32("training.batchSequences", training.batch_sequences, "8", 1, 65536, 0, "Batch size per learner, in sequences."),
    U32("training.threads", training.threads, "0", 0, 256, 0,
        "Threads per learner; 0: the machine's cores divided by its learners."),
    F64("training.evaluationSeconds", training.evaluation_seconds, "5", 0, 1e6, PLAIN,
        "Minimum seconds between evaluations of the merged model; 0: only at the end."),

    U32("training.model.vocabSize", training.model.vocab_size, "256", 2, 1 << 20, FROZEN,
        "Vocabulary size; 256 for bytes."),
    U32("training.model.width", training.model.width, "128", 8, 65536, FROZEN,
        "Hidden size. Must be a multiple of heads."),
    U32("training.model.layers", training.model.layers, "4", 1, 512, FROZEN, "Number of transformer blocks."),
    U32("training.model.heads", training.model.heads, "4", 1, 1024, FROZEN, "Attention heads per block."),
    U32("training.model.kvHeads", training.model.kv_heads, "0", 0, 1024, FROZEN,
        "Key-value heads for grouped-query attention. Must divide heads; 0: equal to heads."),
    U32("training.model.ffnWidth", training.model.ffn_width, "0", 0, 1 << 20, FROZEN,
        "Feed-forward hidden size; 0: 8/3 of width, rounded up to a multiple of 32."),
    U32("training.model.sequenceLength", training.model.sequence_length, "128", 2, 1 << 20, FROZEN,
        "Tokens per sequence."),
    {"training.model.tiedEmbeddings", DL_FIELD_BOOL, AT(training.model.tied_embeddings), 0, NULL, "true", 0, 1, FROZEN,
     "Input embedding and output head share one tensor."},
    F64("training.model.ropeTheta", training.model.rope_theta, "10000", 1, 1e9, FROZEN,
        "Base of the rotary position embedding."),
    F64("training.model.ropeScaling.factor", training.model.rope_scaling.factor, "1", 1, 1e4, FROZEN,
        "RoPE scaling factor for long contexts, as in Llama 3.1; 1: no scaling."),
    F64("training.model.ropeScaling.lowFrequencyFactor", training.model.rope_scaling.low_frequency, "1", 1e-3, 1e4,
        FROZEN, "Frequencies with fewer periods than this in originalLength are fully scaled."),
    F64("training.model.ropeScaling.highFrequencyFactor", training.model.rope_scaling.high_frequency, "4", 1e-3, 1e4,
        FROZEN, "Frequencies with more periods than this in originalLength are not scaled."),
    U32("training.model.ropeScaling.originalLength", training.model.rope_scaling.original_length, "8192", 1, 1 << 30,
        FROZEN, "Context length that the model was pretrained with."),
    F64("training.model.normEpsilon", training.model.norm_epsilon, "1e-5", 1e-12, 0.1, FROZEN, "Epsilon of RMSNorm."),
    F64("training.model.initStd", training.model.init_std, "0.02", 1e-6, 1, FROZEN,
        "Standard deviation of the initial weights."),

    TEXT("training.initialWeights", training.initial_weights, "", FROZEN,
         "Initial weights of the built-in trainer: a safetensors file or a folder in Hugging Face layout, as a path "
         "(relative as in training.data.paths) or a bucket URL; empty: random weights."),

    {"training.data.paths", DL_FIELD_PATHS, AT(training.data.paths), 0, NULL, NULL, 0, DL_SPEC_PATHS_MAX, 0,
     "Files, folders (recursive) and glob patterns, read in this order as one stream. Relative paths start at the "
     "manifest's folder (/data on Kubernetes)."},
    ENUM("training.data.format", training.data.format, formats, "auto", 0,
         "text; jsonl (one JSON object per line); uint16 or uint32 token IDs; bytes (raw); auto: detected from the "
         "content, then the file name. All but bytes may be compressed (gzip, dictzip, zstd, xz)."),
    TEXT("training.data.textField", training.data.text_field, "text", 0, "JSONL field that holds the text."),
    U32("training.data.revision", training.data.revision, "1", 1, 1 << 30, 0,
        "Increase it after changing the data on purpose, such as by appending files. Otherwise the job rejects data "
        "that differs from what it started with."),
    {"training.data.validationPaths", DL_FIELD_PATHS, AT(training.data.validation_paths), 0, NULL, NULL, 0,
     DL_SPEC_PATHS_MAX, 0,
     "Validation data, given as in paths and excluded from training. Omitted: the end of the training data is held "
     "out."},
    F64("training.data.validationFraction", training.data.validation_fraction, "0.01", 0.0001, 0.5, 0,
        "Fraction at the end of the data that is held out for validation, unless validationPaths is set."),
    U32("training.data.validationSequences", training.data.validation_sequences, "64", 1, 65536, 0,
        "Sequences per evaluation."),
    U32("training.data.leaseSequences", training.data.lease_sequences, "0", 0, 1 << 30, 0,
        "The most sequences leased to a learner at a time. A larger lease lets it train longer without the syncer; 0: "
        "enough for 128 steps. Leases shrink toward the end of the last passes over the data."),

    ENUM("training.innerOptimizer.type", training.inner.type, inners, "adamw", FROZEN | DL_FIELD_ADDED,
         "muon: Muon for the hidden matrices and AdamW for the rest, with the same learning rate and weight decay."),
    F64("training.innerOptimizer.learningRate", training.inner.learning_rate, "0.001", 1e-9, 10, 0,
        "Peak learning rate."),
    F64("training.innerOptimizer.minLearningRateRatio", training.inner.min_learning_rate_ratio, "0.1", 0, 1, 0,
        "Final learning rate as a fraction of the peak."),
    U32("training.innerOptimizer.warmupSteps", training.inner.warmup_steps, "50", 0, 1 << 24, 0,
        "Steps of learning rate warm-up."),
    U32("training.innerOptimizer.decaySteps", training.inner.decay_steps, "0", 0, 1 << 30, 0,
        "Step at which the learning rate decay ends; 0: the steps that tokenBudget gives each learner."),
    F64("training.innerOptimizer.beta1", training.inner.beta1, "0.8", 0, 0.9999, 0,
        "The beta1 coefficient of AdamW, and the momentum of Muon. Local training benefits from a lower value than "
        "data-parallel training."),
    F64("training.innerOptimizer.beta2", training.inner.beta2, "0.95", 0, 0.99999, 0,
        "The beta2 coefficient of AdamW."),
    F64("training.innerOptimizer.epsilon", training.inner.epsilon, "1e-8", 1e-16, 1, 0, "Epsilon of AdamW."),
    F64("training.innerOptimizer.weightDecay", training.inner.weight_decay, "0.1", 0, 10, 0,
        "Weight decay for matrices and embeddings, but not for normalization weights."),
    F64("training.innerOptimizer.clipNorm", training.inner.clip_norm, "1", 0, 1e6, 0,
        "Gradients are clipped to this L2 norm; 0: no clipping."),

    ENUM("sync.mode", sync.mode, modes, "decoupled", FROZEN,
         "decoupled: learners do not wait for merges, except during the sync warm-up. synchronous: all wait for each "
         "other, as in data-parallel training and DiLoCo."),
    U32("sync.fragments", sync.fragments, "24", 1, DL_SPEC_FRAGMENTS_MAX, FROZEN,
        "Number of fragments that the model is partitioned into. They are exchanged in turn. Omitted: 24, or fewer "
        "for a small model. On a cluster, the operator chooses more for a large model if that saves a syncer."),
    ENUM("sync.layout", sync.layout, layouts, "balanced", FROZEN,
         "How tensors are assigned to fragments. Omitted: tensor for a small model, else balanced."),
    U32("sync.interval", sync.interval, "24", 1, 1 << 20, 0,
        "Training steps between two exchanges of the same fragment. Omitted: 24, fewer with many learners in one zone, "
        "or as slow links require."),
    F64("sync.trafficBudget", sync.traffic_budget, "0", 0, 1e9, PLAIN | DL_FIELD_ADDED,
        "Gigabytes an hour of pushes and updates between zones or sites. The interval is lengthened to stay within "
        "it, even beyond sync.interval; 0: no limit."),
    U32("sync.overlap", sync.overlap, "2", 0, 1 << 20, FROZEN,
        "Training steps that an exchange may take before its result is due. Omitted: 2 plus the measured delay."),
    I64("sync.warmup.steps", sync.warmup.steps, "-1", DL_WARMUP_BY_LENGTH, 1 << 24, FROZEN,
        "Steps of sync warm-up; -1: 3/8 of the steps that tokenBudget gives each "
        "learner when the job starts, at most 1000; 0: none. The status also counts the stages that follow them."),
    U32("sync.warmup.interval", sync.warmup.interval, "1", 1, 1 << 20, FROZEN,
        "Steps between full-model syncs during warm-up. Afterwards it doubles up to three times while below "
        "sync.interval, each stage lasting 2/9 of sync.warmup.steps."),
    COUNT("sync.warmup.quorum", sync.warmup.quorum, "75%",
          "Quorum during warm-up; a percentage is of the connected learners."),
    F64("sync.warmup.waitShare", sync.warmup.wait_share, "0.05", 0.001, 1, PLAIN,
        "Fraction of time that learners may wait for merges during warm-up. To stay within it, syncs are skipped or "
        "overlap training; 1: always wait."),
    COUNT("sync.quorum", sync.quorum, "1",
          "Number of learners whose outer gradients a round needs, or a percentage of learners.replicas."),
    ENUM("sync.grace.mode", sync.grace.mode, graces, "adaptive", 0,
         "How long a round waits for more pushes after reaching its quorum. adaptive: as long as no learner is "
         "delayed; fixed: maxSeconds; none: no wait."),
    F64("sync.grace.margin", sync.grace.margin, "1", 0, 1, 0,
        "Fraction of the available slack that the adaptive grace window uses."),
    F64("sync.grace.maxSeconds", sync.grace.max_seconds, "-1", -1, 3600, PLAIN,
        "Maximum grace window in seconds; -1: the duration of sync.overlap if adaptive, 5 if fixed."),
    ENUM("sync.trust", sync.trust, trusts, "known", 0,
         "known: pushes with absurd norms or NaN are rejected, and so are those of an invited site that keep opposing "
         "the others, unless you vouch for it. open: "
         "participants are untrusted; pushes have about equal weight, a majority decides which are merged, and learner "
         "0, which should be yours, provides the initial weights. Use a sync.quorum of at least 3 and more than twice "
         "the expected number of malicious learners. full: like known, but every site counts as vouched for, so "
         "none is rejected for its direction or limited in its weight."),
    ENUM("sync.merge.method", sync.merge.method, methods, "rda", FROZEN,
         "How outer gradients are merged. mean: weighted mean. rda (radial-directional averaging): averages norms and "
         "directions separately, so the update does not shrink when learners disagree. Omitted: mean with the default "
         "outer optimizer, else rda."),
    ENUM("sync.merge.embedding", sync.merge.embedding, embedding_methods, "average", FROZEN,
         "Merge method for embeddings and the output head; average is the weighted mean."),
    ENUM("sync.merge.weighting", sync.merge.weighting, weightings, "tokens", 0,
         "Weight of an outer gradient. tokens: its tokens times its tokens per step; equal: uniform."),
    F64("sync.merge.stalenessDecay", sync.merge.staleness_decay, "0", 0, 10, 0,
        "The weight of a push that is k versions old is multiplied by exp(-k * stalenessDecay)."),
    U32("sync.merge.stalenessMax", sync.merge.staleness_max, "8", 0, 1000, 0,
        "Pushes more than this many versions old are rejected as stale_base. Omitted: old pushes are scaled down "
        "instead; the limit is 8 for learners that overwrite."),
    F64("sync.merge.normLimit", sync.merge.norm_limit, "20", 1, 1e9, 0,
        "Outer gradients above this multiple of the typical L2 norm are clipped, and rejected if that persists."),
    ENUM("sync.outerOptimizer.type", sync.outer.type, outers, "sgd", FROZEN,
         "Optimizer that applies the merged outer gradient. Omitted: a scheduled momentum, on orthogonalized outer "
         "gradients in pretraining; but sgd with merge.method rda, and where learners overwrite."),
    F64("sync.outerOptimizer.learningRate", sync.outer.learning_rate, "1", 1e-6, 10, 0,
        "Outer learning rate. Omitted: 1, or for nesterov 2 (1 - momentum) with rda and 3 (1 - momentum) with mean, "
        "at most 1."),
    F64("sync.outerOptimizer.momentum", sync.outer.momentum, "0.9", 0, 0.9999, 0,
        "Nesterov momentum, or the beta1 coefficient of AdamW and Lion."),
    F64("sync.outerOptimizer.beta2", sync.outer.beta2, "0.95", 0, 0.99999, 0,
        "The beta2 coefficient of AdamW and Lion."),
    F64("sync.outerOptimizer.epsilon", sync.outer.epsilon, "1e-8", 1e-16, 1, 0, "Epsilon of AdamW."),
    F64("sync.outerOptimizer.weightDecay", sync.outer.weight_decay, "0", 0, 10, 0, "Weight decay at each merge."),
    ENUM("sync.compression", sync.compression, codecs, "int8", FROZEN,
         "Quantization of outer gradients. Omitted: chosen for each learner, usually int4."),
    ENUM("sync.broadcastCompression", sync.broadcast_compression, codecs, "none", FROZEN,
         "Codec of updates; the integer codecs send quantized differences. Omitted: chosen by the syncer, "
         "usually int4."),
    ENUM("sync.apply", sync.apply, applies, "overwrite", FROZEN,
         "What an update does with local progress since the last push. overwrite: discards it; rebase: keeps it. "
         "Omitted: rebase, but overwrite in synchronous mode or with applyAlpha. Overwriting turns tuning off."),
    F64("sync.applyAlpha", sync.apply_alpha, "0", 0, 1, FROZEN | PLAIN,
        "Weight of the local parameters when they are mixed with an update, as in Streaming DiLoCo."),
    F64("sync.heartbeatSeconds", sync.heartbeat_seconds, "5", 0.05, 20, PLAIN,
        "Seconds between heartbeats, in both directions."),
    F64("sync.timeoutSeconds", sync.timeout_seconds, "15", 0.2, 3600, PLAIN,
        "Seconds of silence after which a connection is considered lost."),
    F64("sync.joinTimeoutSeconds", sync.join_timeout_seconds, "1800", 1, 1e6, PLAIN,
        "Seconds that a joining learner waits for parameters without progress."),
    F64("sync.finishSeconds", sync.finish_seconds, "30", 0.1, 3600, PLAIN,
        "Seconds that the last merges may go without progress at the end of the job."),

    U32("syncer.shards", syncer.shards, "1", 1, DL_SPEC_SHARDS_MAX, FROZEN,
        "Number of syncers. The fragments are spread over them. If omitted on a cluster, the operator chooses it for "
        "the model."),
    TEXT("syncer.storage.size", syncer.storage_size, "20Gi", DL_FIELD_QUANTITY,
         "Size of each syncer's volume. If omitted, it is chosen to fit the model."),
    TEXT("syncer.storage.storageClassName", syncer.storage_class, "", 0,
         "Storage class of the volumes; empty: the cluster's default."),
    {"syncer.storage.allowEmpty", DL_FIELD_BOOL, AT(syncer.allow_empty), 0, NULL, "false", 0, 1, DL_FIELD_ADDED,
     "Lets a syncer start with an empty volume after its state was lost. Training continues from the weights of "
     "running learners, or from scratch if there are none."},
    ENUM("syncer.failover", syncer.failover, failovers, "Auto", DL_FIELD_ADDED,
         "Whether the operator replaces a syncer whose node is lost with one on a new volume. Auto: it does."),
    F64("syncer.checkpointSeconds", syncer.checkpoint_seconds, "3600", 0, 1e6, PLAIN,
        "Maximum seconds between automatic checkpoints; the first ones are a minute apart. Twelve are kept; 0: "
        "disabled."),
    BOOL("syncer.keepPushes", syncer.keep_pushes, "false",
         "Stores every merged outer gradient, so that `diloco replay --verify-only` can verify all merges. They are "
         "never deleted, so disk use grows with every round."),
    U16("syncer.port", syncer.port, "0", 0, 65535,
        "Port of shard 0 in a local run; further shards use consecutive ports. 0: any free ports."),
    {"syncer.template", DL_FIELD_RAW, AT(syncer.template_json), 0, NULL, NULL, 0, 0, 0,
     "PodTemplateSpec that is merged into the syncers' pods."},
    ENUM("syncer.expose.type", syncer.expose.type, exposures, "None", DL_FIELD_ADDED,
         "How invited learners reach the job from outside its cluster. ClusterIP creates only a Service, for your own "
         "route or tunnel."),
    TEXT("syncer.expose.host", syncer.expose.host, "", DL_FIELD_ADDED,
         "Public host name, required for Ingress and Gateway; empty: the address of the Service."),
    TEXT("syncer.expose.className", syncer.expose.class_name, "", DL_FIELD_ADDED,
         "Ingress class or load balancer class; empty: the cluster's default."),
    TEXT("syncer.expose.tlsSecretName", syncer.expose.tls_secret_name, "", DL_FIELD_ADDED,
         "Secret with the certificate of the Ingress; empty: the controller's default certificate."),
    TEXT("syncer.expose.gateway", syncer.expose.gateway, "", DL_FIELD_ADDED,
         "Gateway with an HTTPS listener on port 443, as NAME or NAMESPACE/NAME."),
    {"syncer.expose.annotations", DL_FIELD_RAW, AT(syncer.expose.annotations_json), 0, NULL, NULL, 0, 0, DL_FIELD_ADDED,
     "Annotations of the Service, and of its Ingress or HTTPRoute."},

    TEXT("bucket.url", bucket.url, "", DL_FIELD_ADDED,
         "Where checkpoints and final weights are uploaded, in a folder named after the job: s3://BUCKET/PATH, "
         "gs://BUCKET/PATH, az://CONTAINER/PATH or rclone://REMOTE/PATH. A job without state restores from there."),
    TEXT("bucket.endpoint", bucket.endpoint, "", DL_FIELD_ADDED,
         "URL of an S3-compatible service, used for all s3:// URLs of the job; empty: Amazon S3."),
    TEXT("bucket.secretName", bucket.secret_name, "", DL_FIELD_ADDED,
         "Secret whose keys become environment variables for rclone, such as AWS_ACCESS_KEY_ID; empty: the pod's "
         "workload identity. Local runs use their own environment."),
    U32("bucket.keep", bucket.keep, "5", 1, 1000, DL_FIELD_ADDED,
        "Complete checkpoints kept in the bucket. With 5 or more, a long run also keeps older ones until it has 12."),

    {"evaluator.command", DL_FIELD_PATHS, AT(evaluator.command), 0, NULL, NULL, 0, DL_SPEC_PATHS_MAX,
     DL_FIELD_ADDED | DL_FIELD_COMMAND,
     "A script that reports the merged model's validation loss. It runs in one pod, from the first pool's template."},
    {"evaluator.resources", DL_FIELD_RAW, AT(evaluator.resources_json), 0, NULL, NULL, 0, 0, DL_FIELD_ADDED,
     "Requests, limits and claims of that script's container. Omitted: the learner's, with its GPU count lowered to "
     "one."},

    U32("learners.min", learners.min, "1", 0, DL_SPEC_LEARNERS_MAX, 0,
        "The job is reported as degraded when fewer learners are connected."),
    U32("learners.max", learners.max, "16", 1, DL_SPEC_LEARNERS_MAX, 0,
        "Maximum number of learners. Omitted: 16, or what the pools ask for if that is more. If it is set, a new job's "
        "syncers are sized for that many."),
    U32("learners.replicas", learners.replicas, "1", 0, DL_SPEC_LEARNERS_MAX, 0,
        "Desired number of learners. Omitted: the sum over the pools, or 1."),
    ENUM("learners.updateStrategy", learners.update_strategy, updates, "Auto", DL_FIELD_ADDED,
         "How an edited template reaches running learners on Kubernetes. RollingUpdate: they are replaced a few at a "
         "time. OnDelete: only new pods get it. Auto: RollingUpdate."),
    U32("learners.afterTrainingSeconds", learners.after_training_seconds, "10800", 1, 604800, DL_FIELD_ADDED,
        "The longest that a script may work after training, to save, evaluate or upload. Hang detection ends an idle "
        "one sooner. If the main learner's script is stopped, the job fails after its export."),
};
const size_t dl_spec_field_count = DL_COUNT_OF(dl_spec_fields);

#undef AT
#define AT(member) offsetof(struct dl_pool_spec, member)

const struct dl_field dl_pool_fields[] = {
    {"name", DL_FIELD_STRING, AT(name), sizeof(((struct dl_pool_spec *)0)->name), NULL, NULL, 0, 0,
     DL_FIELD_REQUIRED | DL_FIELD_LABEL, "Name of the pool, a DNS label."},
    U32("replicas", replicas, "0", 0, DL_SPEC_LEARNERS_MAX, 0,
        "Desired number of learners in the pool. The last pool gets the remainder of learners.replicas."),
    {"site", DL_FIELD_STRING, AT(site), sizeof(((struct dl_pool_spec *)0)->site), NULL, NULL, 0, 0, 0,
     "Location shown in the dashboard and the status. On Kubernetes it defaults to the node's zone."},
    U32("podsPerLearner", pods_per_learner, "1", 1, DL_SPEC_PODS_MAX, 0,
        "Pods per learner on Kubernetes, for models that do not fit in one pod. They are created, replaced and deleted "
        "together."),
    U32("minPodsPerLearner", min_pods, "0", 0, DL_SPEC_PODS_MAX, DL_FIELD_ADDED,
        "Fewest pods with which a learner trains while capacity is short; 0: it waits for podsPerLearner."),
    U32("podsPerLearnerStep", pods_step, "1", 1, DL_SPEC_PODS_MAX, DL_FIELD_ADDED,
        "Number of pods by which a learner shrinks and grows."),
    U32("scavenge.max", scavenge.max, "0", 0, DL_SPEC_LEARNERS_MAX, 0,
        "Maximum size of the pool when it scales up onto spare capacity; 0: disabled."),
    U32("scavenge.pendingSeconds", scavenge.pending_seconds, "120", 1, 86400, 0,
        "Seconds after which a learner without a node counts as having none, unless an autoscaler has promised one. An "
        "extra learner is then removed."),
    U32("scavenge.cooldownSeconds", scavenge.cooldown_seconds, "60", 1, 86400, 0, "Seconds between scale-ups."),
    {"fallback.pool", DL_FIELD_STRING, AT(fallback.pool), sizeof(((struct dl_pool_spec *)0)->fallback.pool), NULL, NULL,
     0, 0, DL_FIELD_ADDED, "Name of the pool that runs this pool's replicas while they get no nodes."},
    U32("fallback.max", fallback.max, "0", 0, DL_SPEC_LEARNERS_MAX, DL_FIELD_ADDED,
        "Most learners that the fallback pool takes at a time; 0: disabled."),
    ENUM("gang.scheduler", gang.scheduler, dl_gang_scheduler_names, "none", 0,
         "Gang scheduler for the pods of a learner; none: pods are scheduled individually."),
    {"gang.queue", DL_FIELD_STRING, AT(gang.queue), sizeof(((struct dl_pool_spec *)0)->gang.queue), NULL, NULL, 0, 0, 0,
     "Name of the Volcano or Kueue queue."},
    {"gang.topologyKey", DL_FIELD_STRING, AT(gang.topology_key), sizeof(((struct dl_pool_spec *)0)->gang.topology_key),
     NULL, NULL, 0, 0, 0,
     "Node label, such as topology.kubernetes.io/zone, whose value must be the same for all pods of a learner."},
    U32("gang.pendingSeconds", gang.pending_seconds, "300", 1, 86400, 0,
        "Seconds after which the pods of a partly scheduled learner are deleted, to be retried later, unless an "
        "autoscaler has promised their nodes."),
    {"template", DL_FIELD_RAW, AT(template_json), 0, NULL, NULL, 0, 0, 0, "PodTemplateSpec of the pool's learners."},
};
const size_t dl_pool_field_count = DL_COUNT_OF(dl_pool_fields);

static const struct dl_field *enum_field(const char *path)
{
    for (size_t i = 0; i < dl_spec_field_count; i++) {
        if (dl_spec_fields[i].type == DL_FIELD_ENUM && strcmp(dl_spec_fields[i].path, path) == 0) {
            return &dl_spec_fields[i];
        }
    }
    assert(!"no enum field of that path");
    return NULL;
}

const char *dl_spec_enum_name(const char *path, int value)
{
    const struct dl_field *field = enum_field(path);
    int count = 0;
    while (field->names[count] != NULL) {
        count++;
    }
    assert(value >= 0 && value < count);
    return field->names[value];
}

bool dl_spec_enum_value(const char *path, const char *name, int *value)
{
    const struct dl_field *field = enum_field(path);
    for (int v = 0; field->names[v] != NULL; v++) {
        if (strcmp(field->names[v], name) == 0) {
            *value = v;
            return true;
        }
    }
    return false;
}

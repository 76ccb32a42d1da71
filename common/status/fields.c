/* The table of all status fields: the name in JSON, the place in the structs of status.h, how the values of several
 * shards combine, and the metric that a syncer exports. combine.c has the few rules that compare whole records. */
#include <math.h>

#include "common/spec/table.h"
#include "common/status/status.h"

const char *const dl_status_phase_names[] = {"Unreachable", "WaitingForLearners", "Seeding",   "WaitingForQuorum",
                                             "Warmup",      "Training",           "Finishing", "Ended",
                                             NULL};
const char *const dl_status_link_names[] = {"banned", "left", "lost", "connected", NULL};
const char *const dl_stage_names[DL_STAGES + 1] = {"wait", "transfer", "merge", "commit", "held", "broadcast"};
static const char *const upload_names[] = {"none", "done", "due", "running", "failed", NULL};
static const char *const keeping_names[] = {"none", "noRoom", "ready", "storing", "failed", "stored", NULL};
static const char *const leave_names[DL_LEAVE_KINDS + 1] = {"goodbye", "preempted", "lost", "superseded", "protocol"};
static const char *const time_names[DL_TIME_KINDS + 1] = {"wait", "transfer", "grace", "merge", "commit", "total"};

/* docs/site/public_api.py reads the metrics from these rows. */
/* clang-format off */
#define METRIC(name, text) .metric = name, .help = text
#define METRIC_BY(name, by, text) METRIC(name, text), .label = by
#define LEARNER_METRIC METRIC /* With the labels learner, pool and site. */
#define SUM .combine = DL_SUM
#define LARGEST .combine = DL_LARGEST
#define SMALLEST .combine = DL_SMALLEST
#define MEAN .combine = DL_MEAN
#define UNKNOWN .preset = NAN
#define SHARD_ONLY .only = DL_FORM_SHARD
#define OPTIONAL .optional = DL_FORM_BOTH
#define SPARSE .optional = DL_FORM_SHARD
#define KNOWN(member) DL_TYPED("", member, PRESENCE)
#define MERGED_SHARE(...) \
    DL_TYPED("mergedShare", tokens_merged, SHARE, .lost_offset = offsetof(DL_RECORD, tokens_lost), __VA_ARGS__)

#define DL_RECORD struct dl_validation
static const struct dl_record_field validation[] = {
    KNOWN(known),
    DL_VALUE("loss", loss, UNKNOWN),
    DL_VALUE("tokens", tokens),
    DL_VALUE("round", round),
    DL_VALUE("parameterHash", parameter_hash, SHARD_ONLY),
    {0}};
#undef DL_RECORD

#define DL_RECORD struct dl_spread
static const struct dl_record_field spread[] = {
    KNOWN(known), DL_VALUE("min", min), DL_VALUE("median", median), DL_VALUE("max", max), {0}};
#undef DL_RECORD

#define DL_RECORD struct dl_job_status
const struct dl_record_field dl_job_record = DL_TABLE(
    DL_VALUE("job", job),
    DL_VALUE("version", version, SHARD_ONLY, OPTIONAL),
    DL_VALUE("shard", shard, SHARD_ONLY),
    DL_VALUE("shards", shards, .preset = 1),
    DL_VALUE("shardsHeard", shards_heard, .preset = 1, .only = DL_FORM_JOB),
    DL_VALUE("epoch", epoch, SHARD_ONLY, METRIC("diloco_epoch", "How many times the state folder was opened.")),
    /* The job is only as far as its least advanced shard. */
    DL_TYPED("phase", phase, ENUM, .names = dl_status_phase_names, SMALLEST),
    DL_VALUE("message", message),
    DL_VALUE("warning", warning, OPTIONAL),
    DL_TYPED("warningCode", warning_code, ENUM, .names = dl_warning_code_names, OPTIONAL),
    DL_VALUE("degraded", degraded, OPTIONAL),
    DL_VALUE("rollBackTo", roll_back_to, OPTIONAL),
    DL_VALUE("storageWarning", storage_warning, OPTIONAL),
    DL_TYPED("storageWarningCode", storage_warning_code, ENUM, .names = dl_warning_code_names, OPTIONAL),
    DL_VALUE("modelWarning", model_warning, OPTIONAL),
    DL_VALUE("installing", installing, OPTIONAL),
    DL_VALUE("lastCheckpoint", last_checkpoint, OPTIONAL),
    DL_VALUE("keepsCheckpoints", keeps_checkpoints, SHARD_ONLY, OPTIONAL),
    DL_VALUE("keptCheckpoints", kept_checkpoints, SHARD_ONLY, OPTIONAL),
    DL_VALUE("lostCheckpoint", lost_checkpoint, OPTIONAL),
    DL_VALUE("namedCheckpoints", named_checkpoints, LARGEST, OPTIONAL),
    DL_VALUE("namedVolumeBytes", named_volume_bytes, SUM, OPTIONAL),
    DL_VALUE("namedBucketBytes", named_bucket_bytes, SUM, OPTIONAL),
    DL_VALUE("round", round, SUM, METRIC("diloco_rounds_merged_total", "Rounds merged and committed.")),
    DL_VALUE("step", step, LARGEST, METRIC("diloco_step", "The job's inner steps, or the furthest learner's if that is more.")),
    DL_VALUE("tokens", tokens, LARGEST,
             METRIC("diloco_counted_tokens", "Tokens that count for the budget. Lost work is taken off again.")),
    DL_VALUE("tokensTrained", tokens_trained, LARGEST,
             METRIC("diloco_tokens_total", "Tokens trained by all learners, as they report.")),
    DL_VALUE("tokensMerged", tokens_merged, MEAN,
             METRIC("diloco_tokens_merged_total", "Tokens carried by merged pushes, averaged over fragments.")),
    DL_VALUE("tokensLost", tokens_lost, MEAN, UNKNOWN),
    MERGED_SHARE(METRIC("diloco_merged_ratio", "Share of the trained tokens that reached the model.")),
    DL_VALUE("jobSteps", job_steps, OPTIONAL),
    DL_VALUE("stage", stage, OPTIONAL),
    DL_GROUP("tuning", DL_FIELDS(
        DL_VALUE("interval", tuning.interval),
        DL_VALUE("overlap", tuning.overlap),
        DL_VALUE("compression", tuning.compression),
        DL_VALUE("broadcastCompression", tuning.broadcast_compression),
        DL_VALUE("limit", tuning.limit, OPTIONAL)), OPTIONAL),
    DL_TYPED("unit", unit, ENUM, .names = dl_unit_names, .preset = DL_UNIT_TOKENS),
    DL_VALUE("tokenBudget", token_budget, LARGEST, METRIC("diloco_token_budget", "Tokens at which the job is done.")),
    DL_VALUE("loss", loss, UNKNOWN, METRIC("diloco_loss", "Mean of the learners' last losses, token-weighted.")),
    DL_VALUE("goodput", goodput, SMALLEST, UNKNOWN,
             METRIC("diloco_goodput_ratio", "Learner time spent computing over replicas times elapsed time.")),
    DL_VALUE("computedSeconds", computed_seconds, LARGEST),
    DL_VALUE("possibleSeconds", possible_seconds, LARGEST),
    DL_GROUP("waiting", DL_FIELDS( /* Learners tell every shard of all their waits. */
        DL_VALUE("others", waiting_others, LARGEST, UNKNOWN),
        DL_VALUE("merges", waiting_merges, LARGEST, UNKNOWN)),
             METRIC_BY("diloco_waiting_ratio", "for", "Share of the learners' time in which steps were held up, "
                       "until others had come as far or for merges.")),
    DL_GROUP("quorum", DL_FIELDS(
        DL_VALUE("have", quorum_have, SMALLEST,
                 METRIC("diloco_quorum_have", "Learners that count towards the quorum.")),
        DL_VALUE("need", quorum_need, LARGEST,
                 METRIC("diloco_quorum_need", "Pushes that a round needs to be merged.")))),
    DL_VALUE("learnersWanted", learners_wanted, LARGEST,
             METRIC("diloco_learners_wanted", "Learners that the job is to have.")),
    /* A learner counts once every shard has it. */
    DL_VALUE("connected", connected, SMALLEST, METRIC("diloco_learners_connected", "Learners connected.")),
    DL_VALUE("remote", remote, SMALLEST),
    DL_VALUE("evaluators", evaluators, SHARD_ONLY),
    DL_GROUP("validation", DL_FIELDS(
        DL_TYPED("first", validation_first, OBJECT, .fields = validation),
        DL_TYPED("last", validation_last, OBJECT, .fields = validation)), OPTIONAL),
    DL_GROUP("data", DL_FIELDS(
        KNOWN(data.known),
        DL_VALUE("positions", data.positions),
        DL_VALUE("counted", data.counted),
        DL_VALUE("span", data.span, OPTIONAL),
        DL_VALUE("leased", data.leased),
        DL_VALUE("queued", data.queued)), OPTIONAL),
    DL_GROUP("audit", DL_FIELDS(
        KNOWN(audit.known),
        DL_VALUE("summary", audit.summary),
        DL_VALUE("items", audit.coverage.items),
        DL_VALUE("passes", audit.coverage.passes),
        DL_VALUE("pass", audit.coverage.pass),
        DL_VALUE("missed", audit.coverage.missed),
        DL_VALUE("repeated", audit.coverage.repeated),
        DL_VALUE("neverTrained", audit.coverage.never_trained),
        DL_VALUE("finalRate", audit.final_rate, UNKNOWN),
        DL_VALUE("zeroRateSteps", audit.zero_rate_steps),
        DL_VALUE("restarts", audit.restarts),
        DL_VALUE("sharedFiles", audit.shared_files),
        DL_VALUE("momentsCopied", audit.moments_copied, OPTIONAL),
        DL_VALUE("momentsStored", audit.moments_stored, OPTIONAL),
        DL_VALUE("momentsFresh", audit.moments_fresh, OPTIONAL),
        DL_GROUP("warnings", DL_FIELDS(
            DL_VALUE("data", audit.warnings[DL_AUDIT_DATA], OPTIONAL),
            DL_VALUE("rate", audit.warnings[DL_AUDIT_RATE], OPTIONAL),
            DL_VALUE("zeroRate", audit.warnings[DL_AUDIT_ZERO_RATE], OPTIONAL),
            DL_VALUE("state", audit.warnings[DL_AUDIT_STATE], OPTIONAL),
            DL_VALUE("files", audit.warnings[DL_AUDIT_FILES], OPTIONAL),
            DL_VALUE("stage", audit.warnings[DL_AUDIT_STAGE], OPTIONAL),
            DL_VALUE("model", audit.warnings[DL_AUDIT_MODEL], OPTIONAL)), OPTIONAL)), OPTIONAL),
    DL_GROUP("failover", DL_FIELDS(
        KNOWN(failover.known),
        DL_VALUE("term", failover.term),
        DL_VALUE("hasCheckpoint", failover.has_checkpoint),
        DL_VALUE("fromLearners", failover.is_from_learners)), SHARD_ONLY, OPTIONAL),
    DL_VALUE("verdicts", verdicts[0], .keys = dl_verdict_names, SUM,
             METRIC_BY("diloco_pushes_total", "verdict", "Pushes by verdict.")),
    DL_VALUE("joins", joins, LARGEST, METRIC("diloco_joins_total", "Learners and evaluators that joined.")),
    DL_VALUE("leaves", leaves[0], .keys = leave_names, LARGEST,
             METRIC_BY("diloco_leaves_total", "reason", "Members that left, by reason.")),
    DL_VALUE("recoveries", recoveries, SHARD_ONLY,
             METRIC("diloco_recoveries_total", "Joiners that took over the state of a peer.")),
    DL_VALUE("refusals", refusals, LARGEST, METRIC("diloco_refusals_total", "Connections refused after their HELLO.")),
    DL_VALUE("times", times[0], .keys = time_names, LARGEST,
             METRIC_BY("diloco_round_mean_seconds", "stage", "Running mean of a round's stages.")),
    DL_VALUE("graceSeconds", grace_seconds, LARGEST, METRIC("diloco_grace_seconds", "Last computed grace window.")),
    DL_TYPED("recent", recent[0], OBJECT, .keys = dl_stage_names, .fields = spread, SHARD_ONLY, OPTIONAL),
    DL_VALUE("bytesIn", bytes_in, SUM, METRIC("diloco_received_bytes_total", "Bytes of messages received.")),
    DL_VALUE("bytesOut", bytes_out, SUM, METRIC("diloco_sent_bytes_total", "Bytes of messages sent.")),
    DL_VALUE("billedBytesPerHour", billed_bytes_per_hour, SUM, OPTIONAL,
             METRIC("diloco_billed_bytes_per_hour", "Recent traffic of this shard that crosses zones or sites.")),
    DL_VALUE("zonesDigest", zones_digest, SMALLEST, SHARD_ONLY, OPTIONAL),
    DL_VALUE("pushBytes", push_bytes, SHARD_ONLY, METRIC("diloco_push_memory_bytes", "Memory that pushes use now.")),
    DL_VALUE("storeBytes", store_bytes, SHARD_ONLY, METRIC("diloco_store_bytes", "Bytes of stored versions.")),
    DL_VALUE("bucketBytesPerWeek", bucket_bytes_per_week, SUM, OPTIONAL),
    DL_VALUE("parameters", parameters, LARGEST),
    DL_VALUE("residentBytes", resident_bytes, SUM, METRIC("process_resident_memory_bytes", "Resident memory.")),
    DL_VALUE("uptimeSeconds", uptime_seconds, SMALLEST,
             METRIC("diloco_uptime_seconds", "Time since the process started.")),
    DL_GROUP("optimizerState", DL_FIELDS(
        KNOWN(keeping.known),
        DL_TYPED("phase", keeping.phase, ENUM, .names = keeping_names),
        DL_VALUE("learner", keeping.learner),
        DL_VALUE("bytes", keeping.bytes),
        DL_VALUE("storedBytes", keeping.stored)), SHARD_ONLY, OPTIONAL),
    DL_TYPED("finalUpload", final_upload, ENUM, .names = upload_names, LARGEST, OPTIONAL),
    DL_TYPED("result", result, ENUM, .names = dl_stop_result_names, .preset = DL_STATUS_RESULT_NONE, OPTIONAL));
#undef DL_RECORD

#define DL_RECORD struct dl_learner_status
const struct dl_record_field dl_learner_record = DL_TABLE(
    DL_VALUE("learner", learner),
    DL_VALUE("uid", uid),
    DL_VALUE("pool", pool, SPARSE),
    DL_VALUE("site", site, SPARSE),
    DL_VALUE("remote", is_remote, SPARSE),
    DL_VALUE("standby", is_standby, SHARD_ONLY, SPARSE),
    DL_VALUE("download", download, MEAN, .preset = 1, SPARSE),
    DL_VALUE("admission", admission),
    DL_TYPED("state", link, ENUM, .names = dl_status_link_names, .preset = DL_LINK_LEFT, SMALLEST),
    DL_VALUE("step", step, LARGEST, LEARNER_METRIC("diloco_learner_step", "Inner step of a connected learner.")),
    DL_VALUE("tokens", tokens, LARGEST),
    DL_VALUE("tokensMerged", tokens_merged, MEAN),
    DL_VALUE("tokensLost", tokens_lost, MEAN),
    MERGED_SHARE(
        LEARNER_METRIC("diloco_learner_merged_ratio", "Share of a learner's trained tokens that reached the model.")),
    DL_VALUE("weightShare", weight_share, MEAN, UNKNOWN),
    DL_GROUP("link", DL_FIELDS(
        DL_VALUE("upBytesPerSecond", network.up_bytes_per_second),
        DL_VALUE("downBytesPerSecond", network.down_bytes_per_second),
        DL_VALUE("neededBytesPerSecond", network.needed_bytes_per_second),
        DL_VALUE("rttSeconds", network.rtt_seconds, LEARNER_METRIC("diloco_learner_link_rtt_seconds",
                 "Round-trip time of a learner's link; 0 if not measured.")),
        DL_VALUE("interval", network.interval),
        DL_VALUE("codec", network.codec),
        DL_VALUE("downCodec", network.down_codec, SHARD_ONLY))),
    DL_VALUE("tokensPerSecond", tokens_per_second, LARGEST, LEARNER_METRIC("diloco_learner_tokens_per_second",
             "Tokens that a connected learner trains on per second.")),
    DL_VALUE("stepSeconds", step_seconds, LARGEST),
    DL_VALUE("loss", loss, UNKNOWN),
    DL_VALUE("behind", behind, LARGEST, LEARNER_METRIC("diloco_learner_versions_behind",
             "Versions that a learner is behind, in the fragment where this is most.")),
    DL_VALUE("heardSecondsAgo", heard_seconds_ago, SMALLEST),
    DL_VALUE("pushesMerged", pushes_merged, SUM),
    DL_VALUE("pushesRefused", pushes_refused, SUM),
    DL_GROUP("refused", DL_FIELDS(DL_VALUE("inARow", refused), DL_VALUE("as", refused_as)), SHARD_ONLY, OPTIONAL),
    DL_VALUE("agreement", agreement, SHARD_ONLY,
             LEARNER_METRIC("diloco_learner_agreement_ratio", "Mean cosine between its pushes and the others'.")),
    DL_VALUE("waitedSeconds", waited_seconds, LARGEST, LEARNER_METRIC("diloco_learner_waited_seconds",
             "Time that a learner's steps were held up by synchronisation.")),
    DL_VALUE("serves", serves, SHARD_ONLY),
    DL_TYPED("stateFrom", state_from, INDEX, LARGEST, OPTIONAL),
    DL_TYPED("moments", moments, ENUM, .names = dl_origin_names, LARGEST, OPTIONAL),
    DL_TYPED("trainingState", essential, ENUM, .names = dl_origin_names, LARGEST, OPTIONAL),
    DL_VALUE("lacksState", lacks_state, LARGEST, OPTIONAL),
    DL_VALUE("lossNotFinite", is_loss_infinite, LARGEST, OPTIONAL),
    DL_VALUE("main", is_main, LARGEST, OPTIONAL),
    DL_VALUE("paused", is_paused, LARGEST, OPTIONAL),
    DL_VALUE("shards", shards, SUM, .preset = 1, .only = DL_FORM_JOB));
#undef DL_RECORD

#define DL_RECORD struct dl_fragment_status
const struct dl_record_field dl_fragment_record = DL_TABLE(
    DL_VALUE("fragment", fragment),
    DL_VALUE("version", version),
    DL_VALUE("round", round),
    DL_VALUE("open", open),
    DL_VALUE("have", have),
    DL_VALUE("need", need),
    DL_VALUE("asked", asked),
    DL_VALUE("seconds", seconds[0], .keys = dl_stage_names, SHARD_ONLY));
#undef DL_RECORD

#define DL_RECORD struct dl_site
const struct dl_record_field dl_site_record = DL_TABLE(
    DL_VALUE("site", name),
    DL_VALUE("remote", is_remote),
    DL_VALUE("invited", invited, LARGEST),
    DL_VALUE("connected", connected, SMALLEST),
    DL_VALUE("upBytesPerSecond", up_bytes_per_second, .combine = DL_SLOWEST),
    DL_VALUE("downBytesPerSecond", down_bytes_per_second, .combine = DL_SLOWEST),
    DL_VALUE("rttSeconds", rtt_seconds, LARGEST),
    DL_VALUE("bytesIn", bytes_in, SUM),
    DL_VALUE("bytesOut", bytes_out, SUM),
    DL_VALUE("bytesPerHour", bytes_per_hour, SUM),
    DL_VALUE("billedBytesPerHour", billed_bytes_per_hour, SUM),
    DL_VALUE("copies", copies, LARGEST),
    DL_VALUE("tokensMerged", tokens_merged, MEAN),
    DL_VALUE("tokensLost", tokens_lost, MEAN),
    MERGED_SHARE());
/* clang-format on */

/* Environment variables that the programs of a job hand to each other. This is the one place for their names.
 *
 * `diloco run` and the operator set the first group for each process of a job. libdiloco's users find the job by it,
 * and diloco-worker takes from it what its command line leaves out. */
#ifndef DL_COMMON_ENV_H
#define DL_COMMON_ENV_H

#define DL_ENV_JOB "DILOCO_JOB"               /* The job's name. */
#define DL_ENV_JOB_FILE "DILOCO_JOB_FILE"     /* Its manifest, as JSON with all defaults. */
#define DL_ENV_NAMESPACE "DILOCO_NAMESPACE"   /* On a cluster: the job's namespace. */
#define DL_ENV_ENDPOINTS "DILOCO_ENDPOINTS"   /* ws:// or wss://host:port of each syncer, by commas. */
#define DL_ENV_TOKEN_FILE "DILOCO_TOKEN_FILE" /* File with the process's own token. */
#define DL_ENV_CA_FILE "DILOCO_CA_FILE" /* Where syncers have a certificate from outside: PEM file of its authority. */
#define DL_ENV_CERT_FILE "DILOCO_CERT_FILE"         /* Where syncers ask for one: PEM file of a client certificate. */
#define DL_ENV_KEY_FILE "DILOCO_KEY_FILE"           /* PEM file of its key. */
#define DL_ENV_LEARNER "DILOCO_LEARNER"             /* The learner's id; an evaluator has none. */
#define DL_ENV_INCARNATION "DILOCO_INCARNATION"     /* Which start of this learner it is. */
#define DL_ENV_POOL "DILOCO_POOL"                   /* The pool of the job that the learner is of. */
#define DL_ENV_SITE "DILOCO_SITE"                   /* Where it runs, for people: a zone, a data centre. */
#define DL_ENV_UID "DILOCO_UID"                     /* Name of this one life of the learner, no other's. */
#define DL_ENV_DATA_REVISION "DILOCO_DATA_REVISION" /* The training.data.revision that it was started for. */
#define DL_ENV_SERVE_LISTEN "DILOCO_SERVE_LISTEN"   /* Where it serves its state to joiners: diloco.h. */
#define DL_ENV_SERVE_ADDRESS "DILOCO_SERVE_ADDRESS" /* What joiners are told instead. */
#define DL_ENV_THREADS "DILOCO_THREADS"             /* Compute threads that are this learner's share of the machine. */
#define DL_ENV_STEP_SECONDS "DILOCO_STEP_SECONDS"   /* Paces the built-in trainer; only users set it. */
#define DL_ENV_GRACE_SECONDS "DILOCO_GRACE_SECONDS" /* From SIGTERM until the process is killed. */
#define DL_ENV_WAIT_FOR_STATE "DILOCO_WAIT_FOR_STATE" /* 1: a joiner takes all optimizer state; only users set it. */
#define DL_ENV_RUN "DILOCO_RUN"                       /* On one machine: the run's folder. */
#define DL_ENV_LIBRARY "DILOCO_LIBRARY"               /* On one machine: libdiloco.so of the same build. */
#define DL_ENV_RELAY "DILOCO_RELAY" /* At a remote site: ws:// or wss://host:port of its relay, if it has one. */
/* At a remote site: the file in which libdiloco leaves the job's result (operator/reconcile/guest.h). */
#define DL_ENV_RESULT_FILE "DILOCO_RESULT_FILE"

#define DL_ENV_IMAGE "DILOCO_IMAGE"     /* On a cluster: the container's image, with its digest if that is known. */
#define DL_ENV_PROGRAM "DILOCO_PROGRAM" /* On a cluster: a digest that pods with the same image and code share. */

#define DL_ENV_RESULTS "DILOCO_RESULTS_DIR" /* The folder whose files the job keeps. */
/* Set for syncers that keep artifacts (artifacts.h), and for the scripts that store theirs there. */
#define DL_ENV_ARTIFACTS "DILOCO_ARTIFACTS"

/* A syncer's pod: which shard it is. */
#define DL_ENV_SHARD "DILOCO_SHARD"
/* A syncer's settings that are not flags, because a job may pin an older image, which would reject them. */
#define DL_ENV_EXPORT_LISTEN "DILOCO_EXPORT_LISTEN" /* HOST:PORT on which it serves its weights for export. */
#define DL_ENV_STATE_MARKER "DILOCO_STATE_MARKER"   /* A file outside the state folder that exists once it had state. */
#define DL_ENV_CUSTOM_TRAINER "DILOCO_CUSTOM_TRAINER" /* Set if the job's own learners run a program of the user's. */
#define DL_ENV_RESULT_TOTALS "DILOCO_RESULT_TOTALS"   /* If set, --result-file also gets the totals, or a failure. */
#define DL_ENV_GATEWAY_LISTEN "DILOCO_GATEWAY_LISTEN" /* HOST:PORT of its gateway for remote sites. */
#define DL_ENV_GATEWAY_SHARDS "DILOCO_GATEWAY_SHARDS" /* Where the gateway finds the shards, as in DL_ENV_ENDPOINTS. */
#define DL_ENV_RELAY_PARTS "DILOCO_RELAY_PARTS"       /* diloco-relay: its pods' URLs; DILOCO_SHARD is this one. */
#define DL_ENV_RELAY_LISTEN "DILOCO_RELAY_LISTEN"     /* diloco-relay: HOST:PORT for the site's learners. */
/* Each shard's term, by commas. If it is set, syncers prepare for a failover (syncer/failover/election.h). */
#define DL_ENV_TERMS "DILOCO_TERMS"
/* The largest model that the syncer is sized for. The learner of a larger one waits (operator/render/autosize.h). */
#define DL_ENV_PARAMETERS_MAX "DILOCO_PARAMETERS_MAX"
#define DL_ENV_BUCKET_LEASE "DILOCO_BUCKET_LEASE_SECONDS"
#define DL_ENV_VOLUME_BYTES "DILOCO_VOLUME_BYTES" /* The size to which the operator expands a new state volume. */
/* Names one attempt of a job. A syncer that has ended the job ends it again after a restart, until this changes. */
#define DL_ENV_ATTEMPT "DILOCO_ATTEMPT"

/* "owned" or "shared": what an export does if its folder holds another run's (export_folder.h). Not a flag either. */
#define DL_ENV_EXPORT_FOLDER "DILOCO_EXPORT_FOLDER"
#define DL_ENV_EXPORT_FINISHED "DILOCO_EXPORT_FINISHED" /* Tells diloco-export whether the job has succeeded. */

/* Folder in which workers of a run on one machine share what is costly to find out (worker/data/cache.h). */
#define DL_ENV_CACHE "DILOCO_CACHE_DIR"

#endif

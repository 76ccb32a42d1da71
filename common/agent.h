/* The contract between the operator and diloco-agent, which runs the command of a custom trainer.
 *
 * In an elastic learner, orders arrive in a pod annotation, which the kubelet projects into a file:
 *
 *     run INCARNATION [NAME=VALUE...]    Start the command, with these environment variables.
 *     stop INCARNATION SECONDS           Deliver a notice, and kill all that is left after SECONDS.
 *
 * Any HTTP request is answered with "POD_UID INCARNATION STATE". A request for DL_AGENT_EXIT also makes an agent whose
 * command has ended exit with that code. That needs no credentials: the agent would soon do so anyway. */
#ifndef DL_COMMON_AGENT_H
#define DL_COMMON_AGENT_H

#define DL_AGENT_PORT 7004
#define DL_AGENT_ORDER_MAX 1024

/* Names a folder. A process that trains creates a file there, named after its pid, to get SIGTERM first. */
#define DL_AGENT_TRAINERS "DILOCO_TRAINERS_DIR"

/* Names a file that exists once the stored results are in DL_ENV_RESULTS. If they cannot be, it says why. */
#define DL_AGENT_RESULTS_READY "DILOCO_RESULTS_READY"

/* Names the pod's folder, through which its processes talk to uploader.py. */
#define DL_AGENT_FOLDER "DILOCO_AGENT_DIR"

/* If DL_ENV_IMAGE has no digest, this file gets it soon after the container has started. */
#define DL_AGENT_IMAGE_FOLDER "/etc/diloco/image"
#define DL_AGENT_IMAGE_FILE "digest"

#define DL_AGENT_RUN "run"
#define DL_AGENT_STOP "stop"

#define DL_AGENT_STATUS "status"
#define DL_AGENT_EXIT "exit"

#define DL_AGENT_RUNNING "running"
#define DL_AGENT_ENDED "ended" /* The command has ended by itself, perhaps because another pod is gone. */
#define DL_AGENT_IDLE "idle"   /* It was ordered to stop, and no process is left. */

/* How long an agent outlives its command without word from the operator. Noticing a silent pod takes about half. */
#define DL_AGENT_LINGER_SECONDS 45

#endif

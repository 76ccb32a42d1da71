/* The part of diloco-agent that has a pod's output and results stored on the syncers (common/artifacts.h). */
#ifndef DL_IMAGES_RECORDER_H
#define DL_IMAGES_RECORDER_H

/* Forks, and returns in the child, whose output then passes through the parent. The parent forwards the blocked signals
 * that it reads from `signals`, and exits with the child's code once all is stored. If the job keeps no artifacts, or
 * recording cannot start, this only returns. `program` is the user's command. */
void record(const char *program, int signals);

#endif

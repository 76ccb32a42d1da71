/* op_devices: which GPUs of this machine a learner uses.
 *
 * Every program would take the first one if it were not told. AMD's HIP runtime heeds CUDA's variable too,
 * unless its own is set. Layer cli. */
#ifndef OP_LOCAL_DEVICES_H
#define OP_LOCAL_DEVICES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define OP_DEVICES_VARIABLE "CUDA_VISIBLE_DEVICES"
#define OP_DEVICES_HIP_VARIABLE "HIP_VISIBLE_DEVICES"
#define OP_DEVICES_FOLDER "/dev"
#define OP_DEVICES_DRM_FOLDER "/sys/class/drm"
#define OP_DEVICES_MAX 64
#define OP_DEVICES_TEXT_MAX (OP_DEVICES_MAX * 64) /* A GPU may be named by its UUID. */

/* How many NVIDIA GPUs have a device file in `folder` (OP_DEVICES_FOLDER), at most OP_DEVICES_MAX. */
uint32_t op_devices_count(const char *folder);

/* How many GPUs ROCm offers: AMD's render nodes in `folder`, whose vendors are in `drm` (OP_DEVICES_DRM_FOLDER).
 * `rocr` is ROCR_VISIBLE_DEVICES or NULL. It selects GPUs first, and the other variables count among those. */
uint32_t op_devices_count_amd(const char *folder, const char *drm, const char *rocr);

/* The variable that decides in this environment which GPUs a program sees. */
const char *op_devices_variable(void);

/* The devices of the `number`-th user (learners by their id) when each takes `each` of `devices`: "2,3". Where there
 * are more users than places, they share. False: there are too few for even one; then nobody is told anything. Pure. */
bool op_devices_choose(uint32_t devices, uint32_t each, uint32_t number, char out[OP_DEVICES_TEXT_MAX]);

/* The same among the comma-separated GPUs of `visible`, a value of OP_DEVICES_VARIABLE such as Slurm sets. Pure. */
bool op_devices_choose_among(const char *visible, uint32_t each, uint32_t number, char out[OP_DEVICES_TEXT_MAX]);

/* The number of GPUs in such a value. Pure. */
uint32_t op_devices_count_listed(const char *visible);

/* Whether a process's last output says that its GPU does not exist, or is another rank's too. Pure. */
bool op_devices_is_rejection(const char *output);

struct op_launcher {  /* A program such as torchrun, which starts a process for each GPU. */
    uint32_t options; /* The index of its first option in the command; 0: the command has no launcher. */
    uint32_t ranks;   /* 0: its options give no number. */
    const char *port_option;
    const char *override; /* An option with which it ignores OP_DEVICES_VARIABLE, or NULL. */
};
struct op_launcher op_launcher_find(char *const *command); /* Pure. */

#endif

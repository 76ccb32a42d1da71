/* Spreads learners over the GPUs of this machine. */
#include "cli/process/devices.h"

#include <dirent.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"

uint32_t op_devices_count(const char *folder)
{
    static const char prefix[] =
        "nvidia"; /* nvidia0, nvidia1, ...; beside them are nvidiactl, nvidia-uvm and others. */
    uint32_t count = 0;
    DL_AUTO_DIR DIR *entries = opendir(folder);
    for (struct dirent *entry; entries != NULL && (entry = readdir(entries)) != NULL;) {
        const char *number = entry->d_name + sizeof prefix - 1;
        bool is_device = strncmp(entry->d_name, prefix, sizeof prefix - 1) == 0 && number[0] != 0 &&
                         strspn(number, "0123456789") == strlen(number);
        count += is_device ? 1 : 0;
    }
    return DL_MIN(count, (uint32_t)OP_DEVICES_MAX);
}

static bool is_amd(const char *drm, const char *node)
{
    char path[PATH_MAX], vendor[8] = "";
    snprintf(path, sizeof path, "%s/%s/device/vendor", drm, node);
    return strncmp(dl_file_peek(AT_FDCWD, path, vendor, sizeof vendor), "0x1002", 6) == 0;
}

uint32_t op_devices_count_amd(const char *folder, const char *drm, const char *rocr)
{
    char path[PATH_MAX];
    uint32_t count = 0;
    snprintf(path, sizeof path, "%s/kfd", folder);
    if (access(path, F_OK) != 0) {
        return 0;
    }
    if (rocr != NULL) {
        return op_devices_count_listed(rocr);
    }
    snprintf(path, sizeof path, "%s/dri", folder);
    DL_AUTO_DIR DIR *entries = opendir(path);
    for (struct dirent *entry; entries != NULL && (entry = readdir(entries)) != NULL;) {
        count += strncmp(entry->d_name, "renderD", 7) == 0 && is_amd(drm, entry->d_name) ? 1 : 0;
    }
    return DL_MIN(count, (uint32_t)OP_DEVICES_MAX);
}

const char *op_devices_variable(void)
{
    return getenv(OP_DEVICES_HIP_VARIABLE) != NULL ? OP_DEVICES_HIP_VARIABLE : OP_DEVICES_VARIABLE;
}

bool op_devices_choose(uint32_t devices, uint32_t each, uint32_t number, char out[OP_DEVICES_TEXT_MAX])
{
    char all[OP_DEVICES_TEXT_MAX] = "";
    size_t used = 0;
    for (uint32_t i = 0; i < DL_MIN(devices, (uint32_t)OP_DEVICES_MAX); i++) {
        used += (size_t)snprintf(all + used, sizeof all - used, "%u,", i);
    }
    return op_devices_choose_among(all, each, number, out);
}

static uint32_t split(const char *visible, const char *names[OP_DEVICES_MAX])
{
    uint32_t count = 0;
    /* CUDA ignores everything from an invalid index on, so "-1" hides all GPUs. */
    for (const char *at = visible; *at != 0 && *at != '-' && *at != ',' && count < OP_DEVICES_MAX; at += *at == ',') {
        names[count++] = at;
        at += strcspn(at, ",");
    }
    return count;
}

uint32_t op_devices_count_listed(const char *visible)
{
    const char *names[OP_DEVICES_MAX];
    return split(visible, names);
}

bool op_devices_choose_among(const char *visible, uint32_t each, uint32_t number, char out[OP_DEVICES_TEXT_MAX])
{
    const char *names[OP_DEVICES_MAX] = {NULL};
    uint32_t count = split(visible, names);
    if (each == 0 || count < each) {
        return false;
    }
    uint32_t first = number % (count / each) * each;
    const char *last = names[first + each - 1];
    int length = (int)(last + strcspn(last, ",") - names[first]);
    return snprintf(out, OP_DEVICES_TEXT_MAX, "%.*s", length, names[first]) < OP_DEVICES_TEXT_MAX;
}

bool op_devices_is_rejection(const char *output)
{
    /* The first is CUDA's and HIP's, and the others are NCCL's. A script's exit code does not tell. */
    return strstr(output, "invalid device ordinal") != NULL || strstr(output, "Duplicate GPU detected") != NULL ||
           strstr(output, "Multiple Ranks are using the same GPU") != NULL;
}

static bool matches(const char *word, const char *pattern)
{
    return fnmatch(pattern, word, FNM_EXTMATCH) == 0;
}

struct op_launcher op_launcher_find(char *const *command)
{
    struct op_launcher found = {0};
    for (uint32_t i = 0; command[i] != NULL && command[i + 1] != NULL && !matches(command[i], "*.@(py|sh)"); i++) {
        const char *word = command[i], *equals = strchr(word, '=');
        if (found.options == 0 && (equals != NULL || (i > 0 && matches(command[i - 1], "-!(m|-)")))) {
            continue; /* A variable, or an option's value. */
        }
        if (found.options == 0 && matches(word, "@(?(*/)torchrun|?(*/)deepspeed|torch.distributed.@(run|launch))")) {
            found = (struct op_launcher){.options = i + 1, .port_option = "--master_port"};
        } else if (found.options == 0 && matches(word, "?(*/)accelerate") && matches(command[i + 1], "launch")) {
            found = (struct op_launcher){.options = i + 2, .port_option = "--main_process_port"};
        } else if (found.options > 0 && matches(word, "--@(nproc?([-_]per[-_]node)|num[-_]processes)?(=*)")) {
            found.ranks =
                (uint32_t)DL_MIN(strtoul(equals != NULL ? equals + 1 : command[i + 1], NULL, 10), OP_DEVICES_MAX);
        } else if (found.options > 0 && matches(word, "--@(num_gpus|include|exclude|gpu[-_]ids)?(=*)")) {
            found.override = word;
        }
    }
    return found;
}

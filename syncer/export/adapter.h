/* sy_adapter: exports a PEFT adapter in PEFT's format, beside the weights under the names of the state dict.
 *
 * Among the files of its model description, a learner sends SY_ADAPTER_CONFIG and SY_ADAPTER_NAMES. The latter maps the
 * names in PEFT's file to those of the description, and is not exported:
 *
 *     {"required": {"q.lora_A.weight": "q.lora_A.default.weight"}, "optional": {}}
 */
#ifndef DL_SYNCER_EXPORT_ADAPTER_H
#define DL_SYNCER_EXPORT_ADAPTER_H

#include "common/tensor/description.h"
#include "common/text/json.h"

#define SY_ADAPTER_NAMES "adapter_tensors.json"

struct sy_adapter {
    struct dl_safetensors_item *tensors; /* They borrow from `names` and from the model. */
    uint32_t tensor_count;               /* 0: there is no adapter to write. */
    cJSON *names;
};

/* Selects the adapter's tensors, and leaves in `files` only what belongs in the export. An adapter that is incomplete
 * or malformed is logged and loses its configuration, so that PEFT cannot open it. Release `out` in any case. */
DL_MUST_CHECK enum dl_rc sy_adapter_init(const struct dl_description *model, struct dl_described_files *files,
                                         struct sy_adapter *out, struct dl_err *err);
/* Writes SY_ADAPTER_WEIGHTS, if there is an adapter. */
DL_MUST_CHECK enum dl_rc sy_adapter_write(const struct sy_adapter *adapter, const char *folder,
                                          const struct dl_safetensors_pair *metadata, uint32_t metadata_count,
                                          struct dl_err *err);
void sy_adapter_release(struct sy_adapter *adapter);

#endif

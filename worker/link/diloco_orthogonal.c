/* The public functions of the default merge rule: experts, the step scale, and orthogonalizing a trainer's shards. */
#include <math.h>
#include <string.h>

#include "common/mem.h"
#include "worker/link/core/orthogonal.h"
#include "worker/link/diloco_internal.h"

int diloco_declare_experts(struct diloco *d, const char *name, uint32_t experts, struct diloco_error *error)
{
    if (d == NULL || name == NULL || d->net != NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "declare experts: call it with a tensor's name, before diloco_join");
    }
    for (uint32_t i = d->tensor_count; i-- > 0;) { /* Usually it is the last one. */
        struct dl_tensor *tensor = &d->tensors[i];
        if (strcmp(tensor->name, name) != 0) {
            continue;
        }
        if (experts == 0 || !dl_tensor_is_matrix(tensor) || tensor->shape[0] % experts != 0) {
            return wk_set_error(error, DILOCO_EINVAL,
                                "declare experts: %s must be a weight with two or more dimensions, the first of which "
                                "is a multiple of its %u experts",
                                name, experts);
        }
        tensor->experts = experts;
        return DILOCO_CONTINUE;
    }
    return wk_set_error(error, DILOCO_EINVAL, "declare experts: register %.130s first", name);
}

int diloco_scale_steps(struct diloco *d, double scale, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || !(scale >= 0.01 && scale <= 1)) {
        return wk_set_error(error, DILOCO_EINVAL, "scale steps: pass info.step_scale or 1, after diloco_join");
    }
    return DILOCO_CONTINUE;
}

static int orthogonalize(float *values, const float *base, struct wk_matrices shape, uint32_t side,
                         struct diloco_error *error)
{
    if (values == NULL || side == 0 || shape.rows == 0 || shape.columns == 0 ||
        shape.rows > DL_TENSOR_ELEMENTS_MAX / shape.columns) {
        return wk_set_error(error, DILOCO_EINVAL, "orthogonalize: values, a shape and a task's side are needed");
    }
    uint64_t bytes = wk_orthogonal_scratch(shape, side) * sizeof(float);
    DL_AUTO_FREE float *scratch = dl_alloc_large(bytes);
    if (scratch == NULL) {
        return wk_set_error(error, DILOCO_ENOMEM, "orthogonalize: no memory for %llu bytes", (unsigned long long)bytes);
    }
    wk_orthogonalize(values, base, shape, side, scratch);
    return DILOCO_CONTINUE;
}

int diloco_orthogonalize(float *values, uint64_t count, uint64_t rows, uint64_t columns, uint32_t side,
                         struct diloco_error *error)
{
    return orthogonalize(values, NULL, (struct wk_matrices){count, rows, columns}, side, error);
}

int diloco_orthogonalize_faithfully(float *values, const float *base, uint64_t count, uint64_t rows, uint64_t columns,
                                    uint32_t side, struct diloco_error *error)
{
    return base == NULL ? wk_set_error(error, DILOCO_EINVAL, "orthogonalize faithfully: the base copy is needed")
                        : orthogonalize(values, base, (struct wk_matrices){count, rows, columns}, side, error);
}

/* Decides which pod has the lease on the results folder (see lead.h). */
#include "syncer/artifacts/lead.h"

#define UNKNOWN UINT64_MAX

struct sy_lead sy_lead_inherited(int64_t now_ns)
{
    return (struct sy_lead){.holder = UNKNOWN, .heard_ns = now_ns};
}

bool sy_lead_on_ask(struct sy_lead *lead, uint64_t pod, bool is_renewal, int64_t now_ns)
{
    if (lead->holder == pod) {
        lead->heard_ns = now_ns;
        return true;
    }
    if (lead->awaited_ns == 0 || now_ns - lead->denied_ns >= SY_LEAD_SILENT_NS) {
        lead->awaited_ns = now_ns;
    }
    lead->denied_ns = now_ns;
    if (lead->holder != 0 && !(lead->holder == UNKNOWN && is_renewal) && now_ns - lead->heard_ns < SY_LEAD_SILENT_NS &&
        now_ns - lead->awaited_ns < SY_LEAD_IDLE_NS) {
        return false;
    }
    *lead = (struct sy_lead){.holder = pod, .heard_ns = now_ns};
    return true;
}

void sy_lead_on_write(struct sy_lead *lead, uint64_t pod, int64_t now_ns)
{
    if (lead->holder == pod) {
        *lead = (struct sy_lead){.holder = pod, .heard_ns = now_ns};
    }
}

void sy_lead_on_release(struct sy_lead *lead, uint64_t pod)
{
    if (lead->holder == pod || lead->holder == UNKNOWN) {
        *lead = (struct sy_lead){0};
    }
}

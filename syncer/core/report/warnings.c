/* Keeps the list of the learners' warnings bounded and fair (see warnings.h). */
#include "syncer/core/report/warnings.h"

#include <string.h>

/* Gets the places of a site's warnings, and returns their number. */
static uint32_t places_of(const struct dl_warnings *list, const char *site, uint32_t places[DL_WARNINGS_MAX])
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < list->count; i++) {
        if (strcmp(list->items[i].site, site) == 0) {
            places[count++] = i;
        }
    }
    return count;
}

static bool make_room(struct dl_warnings *list, const struct dl_warning *warning)
{
    uint32_t places[DL_WARNINGS_MAX] = {0};
    uint32_t own = places_of(list, warning->site, places), most = own + 1, victim = places[own / 2];
    bool may_replace = own == 0 || warning->time >= list->items[places[own - 1]].time + SY_WARNINGS_PAUSE_SECONDS;
    for (uint32_t i = 0; i < list->count; i++) {
        uint32_t count = places_of(list, list->items[i].site, places);
        if (count > most) {
            most = count;
            victim = places[count / 2];
            may_replace = true;
        }
    }
    if (may_replace) {
        dl_warnings_remove(list, victim);
    }
    return may_replace;
}

bool sy_warnings_take(struct dl_warnings *list, const struct dl_warning *warning)
{
    return dl_warnings_find(list, warning->key) == NULL &&
           (list->count < DL_WARNINGS_MAX || make_room(list, warning)) && dl_warnings_append(list, warning);
}

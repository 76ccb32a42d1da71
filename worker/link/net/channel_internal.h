/* The inside of wk_channel, shared by channel.c (messages in and out) and connect.c (up to the upgrade) alone. */
#ifndef DL_WORKER_LINK_NET_CHANNEL_INTERNAL_H
#define DL_WORKER_LINK_NET_CHANNEL_INTERNAL_H

#include "worker/link/net/channel.h"

/* channel.c */
/* Closes the connection and tells the link why, unless its session can be resumed. */
void wk_channel_fail(struct wk_channel *channel, const struct dl_err *err);
/* Four bytes that nobody can foresee. */
void wk_channel_mask_key(struct wk_channel *channel, uint8_t key[4]);
/* Writes what is to be written; true when all is. */
bool wk_channel_flush(struct wk_channel *channel);
/* The connection is open; `size` bytes of frames came with the answer to the upgrade. */
void wk_channel_upgraded(struct wk_channel *channel, uint8_t *bytes, size_t size);

/* connect.c. Each function does one step, and goes on to the next or fails. */
void wk_channel_begin_connect(struct wk_channel *channel);
void wk_channel_connect_directly(struct wk_channel *channel);
/* `silence`: why the current address is given up; NULL: its socket is ready. */
void wk_channel_dial(struct wk_channel *channel, const struct dl_err *silence);
void wk_channel_read_upgrade(struct wk_channel *channel);

#endif

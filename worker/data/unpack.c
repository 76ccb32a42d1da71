/* Unpacks gzip, dictzip, zstd and xz files, several packed one after another included, block by block. */
#include "worker/data/unpack.h"

#include <lzma.h>
#include <stdlib.h>
#include <zstd.h>

#include "common/mem.h"
#include "worker/data/gunzip.h"

static enum dl_rc damaged(const struct wk_spool *out, const char *kind, size_t at, const char *detail,
                          struct dl_err *err)
{
    return dl_err_set(err, DL_ECORRUPT, "%s: the %s data is damaged near byte %zu (%s); copy the file again",
                      out->source, kind, at, detail);
}

static enum dl_rc cut(const struct wk_spool *out, const char *kind, size_t at, struct dl_err *err)
{
    return dl_err_set(err, DL_ECORRUPT, "%s: the %s data ends too early, at byte %zu; copy the file again", out->source,
                      kind, at);
}

static enum dl_rc unpack_zstd(const uint8_t *packed, size_t packed_size, struct wk_spool *out, struct dl_err *err)
{
    uint8_t block[WK_SPOOL_BLOCK_BYTES];
    enum dl_rc rc = DL_OK;
    ZSTD_DStream *stream = ZSTD_createDStream();
    if (stream == NULL || ZSTD_isError(ZSTD_DCtx_setParameter(stream, ZSTD_d_windowLogMax, 31))) {
        rc = dl_err_set(err, DL_ENOMEM, "%s: no memory to unpack it", out->source);
    }
    ZSTD_inBuffer in = {packed, packed_size, 0};
    size_t left = 0; /* 0: a frame has just ended. */
    bool is_full = false;
    while (rc == DL_OK && (in.pos < in.size || (left != 0 && is_full))) {
        ZSTD_outBuffer into = {block, sizeof block, 0};
        left = ZSTD_decompressStream(stream, &into, &in);
        if (ZSTD_isError(left)) {
            rc = damaged(out, "zstd", in.pos, ZSTD_getErrorName(left), err);
            break;
        }
        rc = wk_spool_append(out, block, into.pos, err);
        wk_spool_consumed(out, in.pos);
        is_full = into.pos == into.size;
    }
    if (rc == DL_OK && left != 0) {
        rc = cut(out, "zstd", packed_size, err);
    }
    ZSTD_freeDStream(stream);
    return rc;
}

static enum dl_rc unpack_xz(const uint8_t *packed, size_t packed_size, struct wk_spool *out, struct dl_err *err)
{
    lzma_stream stream = LZMA_STREAM_INIT;
    uint8_t block[WK_SPOOL_BLOCK_BYTES];
    enum dl_rc rc = DL_OK;
    if (lzma_stream_decoder(&stream, UINT64_MAX, LZMA_CONCATENATED) != LZMA_OK) {
        rc = dl_err_set(err, DL_ENOMEM, "%s: no memory to unpack it", out->source);
    }
    stream.next_in = packed;
    stream.avail_in = packed_size;
    lzma_ret code = LZMA_OK;
    while (rc == DL_OK && code == LZMA_OK) {
        stream.next_out = block;
        stream.avail_out = sizeof block;
        code = lzma_code(&stream, LZMA_FINISH);
        rc = wk_spool_append(out, block, sizeof block - stream.avail_out, err);
        wk_spool_consumed(out, packed_size - stream.avail_in);
    }
    if (rc == DL_OK && code != LZMA_STREAM_END) {
        size_t at = packed_size - stream.avail_in;
        rc = code == LZMA_MEM_ERROR   ? dl_err_set(err, DL_ENOMEM, "%s: no memory to unpack it", out->source)
             : code == LZMA_BUF_ERROR ? cut(out, "xz", at, err)
                                      : damaged(out, "xz", at, "it fails its checks", err);
    }
    lzma_end(&stream);
    return rc;
}

enum dl_rc wk_unpack(enum wk_packing packing, const uint8_t *packed, size_t packed_size, struct wk_spool *out,
                     struct dl_err *err)
{
    switch (packing) {
    case WK_PACKED_GZIP: return wk_gunzip(packed, packed_size, out, err);
    case WK_PACKED_ZSTD: return unpack_zstd(packed, packed_size, out, err);
    case WK_PACKED_XZ: return unpack_xz(packed, packed_size, out, err);
    case WK_PACKED_NOT: break;
    }
    return dl_err_set(err, DL_EINVAL, "%s: is not compressed", out->source);
}

# Images of the programs: docker build -f images/Dockerfile --target operator|syncer|worker -t NAME:TAG .
# They run as uid 65532 with a read-only root. images/build_oci.py makes equal ones without a container engine.

FROM debian:12-slim AS build
WORKDIR /src
COPY tests/deps.sh tests/deps.sh
COPY release/check_build_deps.sh release/fetch_sources.sh release/
RUN apt-get update && apt-get install -y --no-install-recommends make && tests/deps.sh build && rm -rf /var/lib/apt/lists/*
COPY Makefile ./
COPY release release
COPY common common
COPY syncer syncer
COPY worker worker
COPY operator operator
COPY sim sim
COPY replay replay
COPY forecast forecast
COPY images images
RUN make -j"$(nproc)" all build/release/tools/diloco-agent && mkdir /out && \
    install -s build/release/bin/diloco* build/release/tools/diloco-agent /out/ && \
    images/stage_package.sh build/release/lib/libdiloco.so /package

FROM rclone/rclone:1.73.3 AS rclone

FROM debian:12-slim AS base
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/* && \
    groupadd -g 65532 diloco && useradd -u 65532 -g 65532 -M -d / -s /usr/sbin/nologin diloco

FROM base AS operator
RUN apt-get update && apt-get install -y --no-install-recommends libcurl4 libcjson1 libyaml-0-2 libwebsockets17 libssl3 zlib1g \
    libxxhash0 libsqlite3-0 && rm -rf /var/lib/apt/lists/*
COPY --from=build /out/diloco-operator /usr/bin/
USER 65532:65532
ENTRYPOINT ["/usr/bin/diloco-operator"]

FROM base AS syncer
RUN apt-get update && apt-get install -y --no-install-recommends libwebsockets17 libcjson1 libyaml-0-2 libsqlite3-0 libssl3 zlib1g \
    libxxhash0 libcurl4 && rm -rf /var/lib/apt/lists/*
COPY --from=rclone /usr/local/bin/rclone /usr/bin/
COPY --from=build /out/diloco-syncer /out/diloco-export /out/diloco-relay /out/diloco-agent /usr/bin/
USER 65532:65532
ENTRYPOINT ["/usr/bin/diloco-syncer"]

FROM base AS worker
RUN apt-get update && apt-get install -y --no-install-recommends libopenblas0-pthread libwebsockets17 libcjson1 libyaml-0-2 libssl3 \
    zlib1g libzstd1 liblzma5 libxxhash0 libcurl4 libsqlite3-0 && rm -rf /var/lib/apt/lists/*
COPY --from=rclone /usr/local/bin/rclone /usr/bin/
COPY --from=build /out/diloco-worker /usr/bin/
COPY --from=build /package /usr/share/diloco
USER 65532:65532
ENTRYPOINT ["/usr/bin/diloco-worker"]

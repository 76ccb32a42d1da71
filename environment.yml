# A conda environment with the compiler and libraries for a source build without root. See docs/install.md.
name: diloco
channels:
  - conda-forge
  - nodefaults
dependencies:
  - python=3.15
  - pip
  - gcc=16
  - binutils
  - sysroot_linux-64=2.28
  - make
  - pkg-config
  - libcap
  - libcurl
  - liblzma-devel
  - libsqlite
  - libwebsockets=4.3
  - openblas
  - openssl=3
  - xxhash
  - yaml
  - zlib
  - zstd

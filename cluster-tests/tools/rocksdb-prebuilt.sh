#!/bin/bash
# Packs conda-forge's build of the locked RocksDB into FOLDER/librocksdb.a, for development builds: rocksdb-prebuilt.sh FOLDER
# The archive also holds the C++ library and the codecs of that build, so binaries need nothing of conda at run time.
# Warren names its codec, LZ4, so a binary with the compiled RocksDB reads what this one writes.
set -euo pipefail
[ $# = 1 ] || { sed -n 2p "$0"; exit 64; }
cd "$(dirname "$0")/../.."
mkdir -p "$1"
out=$(cd "$1" && pwd)
exec 9>"$out/lock"
flock 9
[ -f "$out/librocksdb.a" ] && exit 0

die() { echo "rocksdb: $*" >&2; exit 1; }

manifest=$(cargo metadata --locked --format-version 1 | grep -o '"manifest_path":"[^"]*/librocksdb-sys-[0-9][^"/]*/Cargo.toml"')
sys=$(dirname "$(cut -d '"' -f 4 <<<"$manifest")")
# The crate's version ends in RocksDB's, as in 0.19.0+11.8.1.
version=${sys##*+}
platform=linux-$(uname -m | sed 's/^x86_64$/64/')
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

echo "rocksdb: installing $version from conda-forge into $out"
"$(command -v micromamba || command -v conda)" create --quiet --yes --prefix "$work/conda" --override-channels \
  --channel conda-forge "rocksdb=$version=*default" "libstdcxx-devel_$platform=16" zstd-static zlib >/dev/null
# The Rust bindings are generated from the crate's header.
cmp --silent "$sys/rocksdb/include/rocksdb/c.h" "$work/conda/include/rocksdb/c.h" || die "conda-forge's build has another c.h"

cd "$work"
compile() { ${CXX:-c++} -std=c++20 -w -fPIC -DNDEBUG -I"$sys" -I"$sys/rocksdb" -I"$sys/rocksdb/include" -c "$@"; }

# conda-forge has no static Snappy. The crate has the sources of an older one, which lacks this overload.
cat >snappy.cc <<'END'
#include "snappy/snappy.cc"
#include "snappy/snappy-sinksource.cc"
namespace snappy {
size_t Compress(Source* source, Sink* sink) { return Compress(source, sink, CompressionOptions()); }
}
END
compile snappy.cc

# Scripts of `ar` cannot quote a path, so these are relative. LZ4 comes from the crate lz4-sys.
cp conda/lib/gcc/*/16.*/libstdc++.a cxx.a
ar -M <<'END'
create librocksdb.a
addlib conda/lib/librocksdb.a
addlib conda/lib/libzstd.a
addlib conda/lib/libz.a
addlib cxx.a
addmod snappy.o
save
END

# That build computes the checksum of every write in software. The flags are those of .cargo/config.toml.
if [ "$platform" = linux-64 ]; then
  compile -O2 -march=x86-64-v2 -mpclmul -DOS_LINUX -DROCKSDB_PLATFORM_POSIX "$sys/rocksdb/util/crc32c.cc" -o crc32c.cc.o
  ar r librocksdb.a crc32c.cc.o
fi

objcopy --strip-debug librocksdb.a "$out/part.a"
mv "$out/part.a" "$out/librocksdb.a"

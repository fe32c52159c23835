#!/bin/bash
# Installs the toolchains that are too old in Debian 12 into PREFIX/bin, from conda-forge: toolchains.sh PREFIX
set -euo pipefail
[ $# = 1 ] || { sed -n 2p "$0"; exit 64; }
prefix=$1
python_version=$(cat "$(dirname "$0")/../../../.python-version")
maven_version=3.10.3
platform=linux-$(uname -m | sed 's/^x86_64$/64/')

micromamba create --quiet --yes --prefix "$prefix/conda" --override-channels --channel conda-forge \
  "python=$python_version" nodejs=26 openjdk=25 maven "gcc_impl_$platform=16" "gxx_impl_$platform=16"

# Only these are linked, so that conda-forge's other programs, such as openssl, do not hide Debian's.
mkdir -p "$prefix/bin"
ln -sf "$prefix"/conda/bin/{python3,node,npm,java,javac} "$prefix/bin/"

# The compilers use Debian's headers and libraries, rather than conda-forge's.
for name in cc gcc c++ g++; do
  printf '#!/bin/sh\nexec "%s" --sysroot=/ "$@"\n' "$prefix/conda/bin/$(uname -m)-conda-linux-gnu-$name" >"$prefix/bin/$name"
  chmod +x "$prefix/bin/$name"
done

# conda-forge's Maven is older, and serves only to download this one.
cd "$prefix"
PATH=$prefix/bin:$PATH conda/bin/mvn --batch-mode --quiet dependency:copy -DoutputDirectory=. \
  "-Dartifact=org.apache.maven:apache-maven:$maven_version:tar.gz:bin"
tar -xzf "apache-maven-$maven_version-bin.tar.gz"
ln -sf "$prefix/apache-maven-$maven_version/bin/mvn" bin/

#!/bin/bash
# Installs what is missing, and nothing else; quick where nothing is.
# Except in CI, what only some tests need may be left out: run-tests.sh then names the tests that it skips.
# Debian's Python, Node.js, JDK and Maven are too old, so this script only checks the versions of those on the PATH.
#   setup.sh build     Rust, C and C++ compilers, libclang (for RocksDB)
#   setup.sh clients   the Python and Node.js clients that the cluster tests run, under $WARREN_TEST_ENV; slapd and rsyslog
#   setup.sh jepsen    what breaks networks, disks and clocks in the consistency tests; Chromium, which shows their reports
#   setup.sh java      RabbitMQ's Java client, for the full-size test of atomic commits
#   setup.sh maven     Qpid JMS, Spring Boot and the stream client under $WARREN_TEST_ENV
#   setup.sh browser   Chromium, in which the web UI is tested
#   setup.sh containers  what builds and runs the image without an engine, and its tests' packages under $WARREN_TEST_ENV
#   setup.sh hosts     the same, QEMU and Testcontainers; Helm, Prometheus, Kubernetes, etcd and CoreDNS under $WARREN_TOOLS
#   setup.sh registries  etcd from Debian and Consul from conda-forge, under $WARREN_TOOLS
#   setup.sh s3        SeaweedFS and rclone from conda-forge, under $WARREN_TOOLS
#   setup.sh dist      dpkg-dev and rpm, on systems that have dpkg
#   setup.sh docs      mdBook and the link checker lychee, under $WARREN_TOOLS
#   setup.sh figures   curl, and Matplotlib under $WARREN_TOOLS
#   setup.sh nextest   the test runner, under $WARREN_TOOLS
#   setup.sh linters   shellcheck, and ruff, mypy, eslint and TypeScript under $WARREN_TOOLS
#   setup.sh lint      those, and cargo-deny under $WARREN_TOOLS
# Before the parts, --only-packages installs just Debian's packages, and --no-packages just the rest.
set -euo pipefail
tests=$(cd "$(dirname "$0")/.." && pwd)
# shellcheck source=cluster-tests/tools/paths.sh
source "$tests/tools/paths.sh"
env_dir=$WARREN_TEST_ENV
tools=$WARREN_TOOLS
deny_version=0.19.0
lychee_version=0.23.0
mdbook_version=0.5.2
nextest_version=0.9.132
# The oldest versions that will do. pom.xml has that of Maven.
python_version=$(cat "$tests/../.python-version")
node_version=26
java_version=25
# where rustup puts Rust; behind everything else, so that another one is preferred
PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin

say() { echo "setup: $*"; }
die() { echo "setup: $*" >&2; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

# version_of PROGRAM: the first version number that it prints, or nothing if it does not run
version_of() { "$1" --version 2>/dev/null | grep -m 1 -oE '[0-9]+(\.[0-9]+)*' | sed -n 1p || true; }
has_version() { printf '%s\n' "$2" "$(version_of "$1")" | sort --version-sort --check=quiet; }

# require PROGRAM VERSION
require() {
  has_version "$1" "$2" && return 0
  local found
  found=$(version_of "$1")
  die "$1 must be version $2 or later (found: ${found:-none}); put such a one first on the PATH and run this again"
}

# attempt COMMAND...: runs a step whose failure only costs tests
attempt() {
  # In the background, because `set -e` does not apply to the left side of `||`.
  "$@" &
  wait $! && return 0
  [ -z "${CI:-}" ] || exit 1
  say "going on without that; the tests that need it will be skipped"
}

# packages NAME...: installs Debian packages, or says which ones a person has to
packages() {
  [ $# -gt 0 ] || return 0
  local sudo=()
  if [ "$(id -u)" != 0 ]; then
    have sudo || die "missing: $*; install them as root and run this again"
    sudo=(sudo)
  fi
  have apt-get || die "missing: $* (names of Debian's packages); install them and run this again"
  say "installing $*"
  if [[ " $* " = *" slapd "* ]]; then
    # Without a configuration the system's service cannot start, now or at boot. The tests bring their own.
    echo 'slapd slapd/no_configuration boolean true' | "${sudo[@]}" debconf-set-selections
  fi
  "${sudo[@]}" apt-get update -q </dev/null >/dev/null
  "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "$@" </dev/null >/dev/null
}

# in the folders and under the names that bindgen looks for: libclang-cpp is another library
has_libclang() {
  [ -n "${LIBCLANG_PATH:-}" ] && return 0
  local folder
  for folder in "$(llvm-config --libdir 2>/dev/null)" /usr/lib/llvm-*/lib /usr/lib*/ /usr/lib/*-linux-gnu; do
    [ -n "$folder" ] && compgen -G "$folder/libclang.so*" >/dev/null && return 0
    [ -n "$folder" ] && compgen -G "$folder/libclang-[0-9]*.so*" >/dev/null && return 0
  done
  return 1
}

has_rsyslog() { "$env_dir/rsyslog/usr/sbin/rsyslogd" -v >/dev/null 2>&1; }

missing_for() {
  case $1 in
    browser)
      have "${CHROMIUM:-chromium}" || echo chromium ;;
    build)
      have cc || echo gcc
      have c++ || echo g++
      have make || echo make
      has_libclang || echo libclang-dev
      have cargo || have rustup || have curl || echo curl ca-certificates ;;
    containers)
      missing_for venv
      have openssl || echo openssl
      # Optional without root: the tests are skipped.
      [ "$(id -u)" = 0 ] || return 0
      have ip || echo iproute2
      have bwrap || echo bubblewrap
      for tool in buildah debootstrap umoci; do have "$tool" || echo "$tool"; done ;;
    hosts)
      missing_for containers
      [ "$(id -u) $(uname -m)" = "0 x86_64" ] || return 0
      have dpkg-shlibdeps || echo dpkg-dev
      have mke2fs || echo e2fsprogs
      have nft || echo nftables
      have qemu-system-x86_64 || echo qemu-system-x86 ;;
    dist)
      ! have dpkg || have dpkg-shlibdeps || echo dpkg-dev
      ! have dpkg || have rpmbuild || echo rpm ;;
    venv)
      ! has_version python3 "$python_version" || python3 -c 'import venv, ensurepip' >/dev/null 2>&1 || echo python3-venv ;;
    clients)
      missing_for client-tools
      # What rsyslog links; `rsyslog` below unpacks the rest.
      has_rsyslog || ! have apt-get || echo libestr0 libfastjson4 ;;
    client-tools)
      missing_for venv
      have openssl || echo openssl
      have xz || echo xz-utils
      have mosquitto_pub || echo mosquitto-clients
      have slapd || have /usr/sbin/slapd || echo slapd
      # python-qpid-proton is built from source, with TLS only if it finds OpenSSL.
      have cc || echo gcc
      have pkg-config || echo pkg-config
      pkg-config --exists openssl 2>/dev/null || echo libssl-dev
      has_version python3 "$python_version" || return 0
      python3 -c 'import sysconfig; open(sysconfig.get_path("include") + "/Python.h")' 2>/dev/null || echo python3-dev ;;
    figures)
      missing_for venv
      have curl || echo curl ;;
    lint | linters)
      missing_for client-tools
      have shellcheck || echo shellcheck ;;
    java)
      [ -e /usr/share/java/amqp-client.jar ] || echo librabbitmq-client-java ;;
    jepsen)
      have openssl || echo openssl
      # Optional without root: the tests that need them are skipped.
      [ "$(id -u)" = 0 ] || return 0
      have ip || echo iproute2
      have iptables-restore || echo iptables
      have mkfs.ext4 || echo e2fsprogs
      have mkfs.xfs || echo xfsprogs
      have chromium || echo chromium ;;
  esac
}

# current STAMP FILE...: whether the stamp was written for these very files
current() { [ -f "$1" ] && [ "$(cat "$1")" = "$(cat "${@:2}" | sha256sum)" ]; }
stamp() { cat "${@:2}" | sha256sum >"$1"; }

build() {
  have cargo && return 0
  say "Rust into ${CARGO_HOME:-$HOME/.cargo} and ${RUSTUP_HOME:-$HOME/.rustup}, with rustup"
  local options=(--profile minimal --component rustfmt --component clippy)
  if have rustup; then
    rustup toolchain install stable "${options[@]}"
  else
    curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y -q --no-modify-path "${options[@]}" ||
      die "Rust cannot be installed: get it from rustup.rs or your distribution, and run this again"
  fi
  have cargo || die "rustup installed no cargo"
}

# python_env SOURCE TARGET: a virtual environment with SOURCE/requirements.txt
python_env() {
  current "$2/.installed" "$1/requirements.txt" && has_version "$2/bin/python" "$python_version" && return 0
  # Without the stamp, run-tests.sh skips the tests rather than run them in an outdated environment.
  rm -f "$2/.installed"
  require python3 "$python_version"
  say "Python packages into $2"
  python3 -m venv --clear "$2"
  "$2/bin/pip" install --quiet --disable-pip-version-check -r "$1/requirements.txt"
  stamp "$2/.installed" "$1/requirements.txt"
}

# node_env SOURCE TARGET: the packages of SOURCE/package-lock.json
node_env() {
  local manifests=("$1/package.json" "$1/package-lock.json")
  current "$2/.installed" "${manifests[@]}" && has_version node "$node_version" && return 0
  rm -f "$2/.installed"
  require node "$node_version"
  have npm || die "npm is missing: install it with Node.js and run this again"
  say "Node.js packages into $2"
  mkdir -p "$2"
  cp "${manifests[@]}" "$2/"
  (cd "$2" && npm ci --silent --no-audit --no-fund --ignore-scripts </dev/null)
  stamp "$2/.installed" "${manifests[@]}"
}

# Unpacked rather than installed, which would start a service and replace the system's logger.
rsyslog() (
  has_rsyslog && return 0
  if ! have apt-get; then
    PATH=$PATH:/usr/sbin have rsyslogd || die "missing: rsyslog with its OpenSSL driver; install it and run this again"
    return 0
  fi
  say "rsyslog into $env_dir/rsyslog"
  mkdir -p "$env_dir/rsyslog"
  cd "$env_dir/rsyslog"
  apt-get download -qq rsyslog rsyslog-openssl
  for package in *.deb; do dpkg-deb --extract "$package" .; done
  rm -- *.deb
)

clients() {
  attempt python_env "$tests/clients/python" "$env_dir/python"
  attempt node_env "$tests/clients/node" "$env_dir/node"
  attempt rsyslog
}

maven() {
  local pom=$tests/clients/java/consumers/pom.xml target=$env_dir/java
  require javac "$java_version"
  current "$target/.installed" "$pom" && return 0
  have mvn || die "mvn is missing: install Maven 3.10 or later and run this again"
  say "Java libraries into $target"
  rm -rf "$target"
  mkdir -p "$target"
  cp "$pom" "$target/"
  (cd "$target" && mvn --batch-mode --quiet enforcer:enforce dependency:copy-dependencies -DoutputDirectory=. </dev/null)
  stamp "$target/.installed" "$pom"
}

has_conda() { have micromamba || have conda; }

# conda_tool PROGRAM VERSION [PACKAGE]: installs conda-forge's build
conda_tool() {
  say "$1 $2 into $tools"
  "$(command -v micromamba || command -v conda)" create --quiet --yes --prefix "$tools/$1" \
    --override-channels --channel conda-forge "${3:-$1}=$2" || return 1
  mkdir -p "$tools/bin"
  ln -sf "$tools/$1/bin/$1" "$tools/bin/"
}

# Unpacked rather than installed, which would start a service.
unpack_etcd() (
  mkdir -p "$tools/bin" "$tools/etcd"
  cd "$tools/etcd"
  apt-get download -qq etcd-server etcd-client
  for package in *.deb; do dpkg-deb --extract "$package" .; done
  ln -sf "$tools"/etcd/usr/bin/{etcd,etcdctl} "$tools/bin/"
)

registries() {
  if [ ! -x "$tools/bin/etcd" ] && have apt-get; then attempt unpack_etcd; fi
  if [ ! -x "$tools/bin/consul" ] && has_conda; then attempt conda_tool consul 1.7.3; fi
}

s3() {
  has_conda || return 0
  [ -x "$tools/bin/weed" ] || attempt conda_tool weed 4.18 seaweedfs
  [ -x "$tools/bin/rclone" ] || attempt conda_tool rclone 1.73.3
}

kubernetes() {
  conda_tool kube-apiserver 1.34.3 kubernetes
  ln -sf "$tools"/kube-apiserver/bin/{kube-controller-manager,kube-proxy,kube-scheduler,kubectl,kubelet} "$tools/bin/"
}

hosts() {
  python_env "$tests/deploy/hosts" "$env_dir/hosts"
  has_conda || return 0
  PATH=$tools/bin:$PATH have helm || attempt conda_tool helm 4.2.0 kubernetes-helm
  PATH=$tools/bin:$PATH have prometheus || attempt conda_tool prometheus 2.34.0

  # The rest is for the kubelet, which runs only in the guest.
  [ "$(id -u) $(uname -m)" = "0 x86_64" ] || return 0
  if [ ! -x "$tools/bin/etcd" ] && have apt-get; then attempt unpack_etcd; fi
  [ -x "$tools/bin/coredns" ] || attempt conda_tool coredns 1.8.4
  [ -x "$tools/bin/kubelet" ] || attempt kubernetes
}

linters() {
  python_env "$tests/lint" "$tools/python"
  node_env "$tests/lint" "$tools/node"
  node_env "$tests/../node/frontends/http/ui" "$tools/ui"
}

# cargo_tool CRATE VERSION
cargo_tool() (
  say "$1 $2 into $tools (a few minutes, once)"
  scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  # unoptimised: it takes a third of the time to build, and these tools compute little
  CARGO_TARGET_DIR=$scratch CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --locked --debug --root "$tools" "$1@$2"
)

# rust_program NAME VERSION: takes a prebuilt one where that can be had, and otherwise compiles it
rust_program() {
  [ "$(PATH=$tools/bin:$PATH "$1" --version 2>/dev/null | tr -d v)" = "$1 $2" ] && return 0
  has_conda && conda_tool "$1" "$2" && return 0
  build
  # Cargo would not replace the link to another version from conda-forge.
  rm -f "$tools/bin/$1"
  cargo_tool "$1" "$2"
}

docs() {
  rust_program mdbook "$mdbook_version"
  rust_program lychee "$lychee_version"
}

nextest() {
  # Any version will do that understands .config/nextest.toml.
  (cd "$tests/.." && PATH=$tools/bin:$PATH cargo nextest show-config version) >/dev/null 2>&1 && return 0
  rust_program cargo-nextest "$nextest_version"
}

lint() {
  linters
  cargo fmt --version >/dev/null 2>&1 || die "rustfmt is missing: rustup component add rustfmt"
  cargo clippy --version >/dev/null 2>&1 || die "clippy is missing: rustup component add clippy"
  rust_program cargo-deny "$deny_version"
}

[ $# -gt 0 ] || { sed -n '2,/^set /s/^#//p' "$0"; exit 64; }
stage=all
case $1 in
  --only-packages | --no-packages) stage=$1; shift ;;
esac

required=() optional=()
for part in "$@"; do
  read -r -d '' -a missing < <(missing_for "$part") || true
  case $part in
    browser | clients | jepsen) optional+=("${missing[@]}") ;;
    *) required+=("${missing[@]}") ;;
  esac
done
if [ "$stage" != --no-packages ]; then
  packages "${required[@]}"
  attempt packages "${optional[@]}"
fi
[ "$stage" != --only-packages ] || exit 0

for part in "$@"; do
  case $part in
    build | clients | docs | hosts | lint | linters | maven | nextest | registries | s3) "$part" ;;
    containers) python_env "$tests/deploy/containers" "$env_dir/containers" ;;
    figures) python_env "$tests/bench/figures" "$tools/figures" ;;
    java) require javac "$java_version" ;;
    browser | dist | jepsen) ;; # packages alone
    *) die "unknown part: $part" ;;
  esac
done

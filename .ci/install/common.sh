# What the scripts that install and test share. They need no newer bash than 3.2, which macOS has.
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
# Nothing is written to the user's home directory.
export PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 UV_CACHE_DIR=$target/cache/uv UV_SYSTEM_CERTS=1
export npm_config_cache=$target/cache/npm npm_config_update_notifier=false
# Without bytecode, each Python and Node process would spend seconds compiling the frameworks.
export PYTHONPYCACHEPREFIX=$target/packages/bytecode
unset PYTHONDONTWRITEBYTECODE
export NODE_COMPILE_CACHE=$target/cache/node
# Programs written in Go, such as promtool, otherwise spend much of their time collecting garbage.
export GOGC=800

# The exit status of an installer when the machine lacks a program, as opposed to an installation that failed.
UNAVAILABLE=3

absolute() { echo "$(cd "$(dirname "$1")" && pwd)/$(basename "$1")"; }

# Ends an installer, and says what the user has to install.
unavailable() {
    echo "$1" >&2
    exit "$UNAVAILABLE"
}

# Waits until no other process installs into this directory. macOS has no flock, but has perl.
lock() {
    mkdir -p "$(dirname "$1")"
    exec 9>"$1.lock"
    if command -v flock >/dev/null; then flock 9; else perl -e 'open my $file, ">&=9"; flock $file, 2'; fi
}

# conda_forge DIRECTORY PACKAGE: installs conda-forge's build of a program.
conda_forge() {
    local output
    # With --quiet, micromamba would not say why it has failed.
    output=$(micromamba create --yes --root-prefix "$target/cache/conda" --prefix "$1" \
        --override-channels --channel conda-forge "$2" 2>&1) || { echo "$output" >&2 && return 1; }
}

# uv_install ENVIRONMENT ARGUMENT...: installs uv into a new Python environment, and packages with uv, which is faster
# than pip. Takes the newest cryptography that has a wheel. For Intel Macs, that is an older one.
uv_install() {
    "$1/bin/python" -m pip install --quiet uv==0.13.15
    "$1/bin/uv" pip install --quiet --python "$1/bin/python" --only-binary cryptography "${@:2}"
}

# on_own_loopback COMMAND...: runs it in a network namespace, if the user may make one. Chromium aborts its requests
# whenever the machine gets a new address, as it does in the tests of clusters.
on_own_loopback() {
    if unshare --net ip link set lo up 2>/dev/null; then
        unshare --net bash -c 'ip link set lo up && exec "$@"' - "$@"
    else
        "$@"
    fi
}

require_python() {
    python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null ||
        unavailable 'Install Python 3.11 or later, with venv.'
}

# skip TESTS REMEDY: notes tests that cannot run here, as `skip` in tests/support/skip.rs does.
skip() {
    echo "skipped $1: $2" >&2
    [ -z "${FASTPACA_TEST_NO_SKIP:-}" ] || exit 1
    printf '%s\t%s\n' "$2" "$1" >>"${FASTPACA_TEST_SKIPPED:-/dev/null}"
}

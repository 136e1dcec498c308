# SPDX-License-Identifier: Apache-2.0
# Detects and installs the packages of dependencies.txt. Other files call `ensure` and `prefer`.

has_apt() { command -v dpkg-query >/dev/null && command -v apt-get >/dev/null; }

# is_older VERSION MINIMUM: false for an empty VERSION
is_older() { [ -n "$1" ] && ! printf '%s\n' "$2" "$1" | sort --check=quiet --version-sort; }

# Debian's own GCC is too old, but it has Clang 22. The tests configure further builds, which take it from CC and CXX.
cc=gcc
if ! type -P gcc >/dev/null || is_older "$(gcc -dumpversion)" 16; then
    cc=clang-22
    export CC=clang-22 CXX=clang++-22
fi

has_compiler() { type -P "$cc"; }
has_node() { type -P node && ! is_older "$(node --version)" v26; }
has_cmake() { type -P cmake && ! is_older "$(cmake --version | sed -n 's/^cmake version //p')" 4.4; }

# Some distributions have llhttp only as sources, which meson.build compiles.
has_llhttp() { pkg-config --exists 'libllhttp >= 9.1' || [ -f /usr/share/llhttp/llhttp.c ]; }

# is_installed PACKAGE PROBE [ARGUMENT]
is_installed() {
    local package=$1 probe=$2 argument=${3:-} found
    case $probe in
    command) type -P "$argument" ;; # a program, not a function of this script
    library) pkg-config --exists "$argument" ;;
    module) /usr/bin/python3 -c "import importlib.util, sys; sys.exit(not importlib.util.find_spec('$argument'))" ;;
    function) "has_$argument" ;;
    deb)
        has_apt || return 0
        # shellcheck disable=SC2016 # dpkg-query's own variables
        found=$(dpkg-query -W -f '${db:Status-Status} ${Version}\n' "$package" | grep -m 1 '^installed ') &&
            dpkg --compare-versions "${found#* }" ge "$argument"
        ;;
    esac
} >/dev/null 2>&1

# Prints the rows of the core, and of the extensions that this tree has.
package_rows() {
    local table
    for table in tools/dev/dependencies.txt extensions/*/dependencies.txt; do
        if [ -f "$table" ]; then cat "$table"; fi
    done
}

# missing GROUP...: prints the rows of these groups whose packages are not installed, without the first column
missing() {
    local groups package probe argument
    while read -r groups package probe argument; do
        [[ $groups == [a-z]* && " $* " =~ \ (${groups//,/|})\  ]] || continue
        is_installed "$package" "$probe" "$argument" || printf '%s %s %s\n' "$package" "$probe" "$argument"
    done < <(package_rows)
}

# as_root COMMAND...: runs the command as root, or fails if that would need a password
as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

# Prints the sources whose package lists apt has downloaded.
apt_sources() {
    # shellcheck disable=SC2016 # apt's own variable
    apt-get indextargets --format '$(REPO_URI)'
}

# apt_offers PACKAGE [MINIMUM_VERSION]
apt_offers() {
    local version
    version=$(apt-cache policy "$1" | sed -n 's/^ *Candidate: \([0-9]\)/\1/p')
    [ -n "$version" ] && dpkg --compare-versions "${version%%$'\n'*}" ge "${2:-}"
}

# installable: reads rows of `missing`, and prints for each row the first alternative that this host can get, if any
installable() {
    local alternatives probe version package
    while read -r alternatives probe version; do
        [ "$probe" = deb ] || version=''
        for package in ${alternatives//|/ }; do
            if apt_offers "$package" "$version"; then
                echo "$package"
                break
            fi
        done
    done
}

# apt_install PACKAGE...
apt_install() {
    local service new_services=()
    local install=(as_root env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install -y -q
        --no-install-recommends -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold)

    for service in haproxy nginx patroni postgresql; do
        if [[ " $* " == *" $service "* && ! -e /etc/init.d/$service ]]; then new_services+=("$service"); fi
    done
    "${install[@]}" "$@" || return

    # apt starts and enables a package's service. The tests start their own processes, so a new service is turned off.
    for service in "${new_services[@]}"; do
        as_root service "$service" stop || true
        as_root systemctl disable "$service" 2>/dev/null || as_root update-rc.d "$service" disable
    done
}

has_fresh_lists=false

# install_rows ROWS: installs as many of these rows of `missing` as apt offers and this user may install
install_rows() {
    local packages
    has_apt && as_root true 2>/dev/null || return 0

    # If some third-party source cannot be reached, the distribution's own lists may still suffice.
    "$has_fresh_lists" || step "update the package lists" as_root apt-get update -q || true
    has_fresh_lists=true

    mapfile -t packages < <(installable <<<"$1")
    [ ${#packages[@]} -gt 0 ] || return 0
    say "installing ${packages[*]}" | fold -s -w 100
    step "install packages" measured apt_install "${packages[@]}" || true
    add_part "install packages"
}

# names: reads rows of `missing`, and prints their packages on one line
names() { cut -d ' ' -f 1 | xargs; }

# advice ROWS: says how to get the packages of these rows
advice() {
    if ! has_apt; then
        echo "install these with your distribution's tools, then run ./dev again:"
        awk '{ printf "  %-8s %-20s (in Debian: %s)\n", $2 == "function" ? "library" : $2, $3, $1 }' <<<"$1"
    elif as_root true 2>/dev/null; then
        echo "apt could not install these, or only in a version that is too old: $(names <<<"$1")"
        echo "Check that apt's sources include the security updates, and on Ubuntu the component universe."
        echo "docs/install.md lists the versions and the supported platforms, and has an archive that needs no packages."
    else
        echo "these packages are missing: $(names <<<"$1")" | fold -s -w 100
        echo "./dev never asks for a password. Install them yourself, or run 'sudo -v' and then ./dev again."
    fi
}

wants_typescript=false # whether this run builds the TypeScript engine

# ensure GROUP...: installs missing packages; if that is impossible, says what to install and exits with 2.
# The group typescript also adds the engine to the builds that follow.
ensure() {
    local rows
    if [[ " $* " == *" typescript "* ]]; then wants_typescript=true; fi
    rows=$(missing "$@")
    [ -n "$rows" ] || return 0
    install_rows "$rows"

    rows=$(missing "$@")
    [ -z "$rows" ] || die "$(advice "$rows")"
}

omitted='' # the optional packages that this run does without

# prefer CONSEQUENCE GROUP...: installs optional packages where that is possible, and otherwise says what is left out
prefer() {
    local consequence=$1 rows
    shift
    rows=$(missing "$@")
    [ -n "$rows" ] || return 0

    # A package that the distribution does not have must not cost an `apt-get update` in every run.
    if has_apt && [[ -z $(apt_sources) || -n $(installable <<<"$rows") ]]; then install_rows "$rows"; fi

    rows=$(missing "$@" | names)
    [ -z "$rows" ] || say "continuing without $rows: $consequence" | fold -s -w 100
    omitted+=$rows
}

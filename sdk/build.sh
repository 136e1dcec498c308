#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# build.sh WORK auto|native FLAGS SOURCE... - runs the compilers for `lockstep machine build`.
#
# The directory WORK has the headers in lockstep/, the runtimes in sdk/, and a directory for each extension. The
# result is WORK/machine.so, or an error message for the user in WORK/why. Builds must be reproducible, so neither
# WORK nor the current directory may appear in the result.
#
# `lockstep local --watch` names a directory in LOCKSTEP_BUILD_SCRATCH, which lasts as long as FLAGS stay the same. It
# gets the objects that later builds can reuse, and the file `inputs`, with a line for each file that this build reads.
# shellcheck disable=SC2086 # lists of flags are split into words on purpose
set -eu
work=$(cd "$1" && pwd) wanted=$2 flags=$3
shift 3
exec >&2
scratch=${LOCKSTEP_BUILD_SCRATCH:-}

preprocessor=cc
shared='-O2 -fPIC -fvisibility=hidden -ffp-contract=off'
[ -z "$scratch" ] || shared="$shared -Og" # the optimiser would take most of the time after a save
# Without these flags, the server's libraries would replace the plugin's own symbols. lockstep-machine.pc has them, too.
bind_locally=-Wl,-Bsymbolic,--exclude-libs,ALL
# `machine test` hides the output of the state machine, so a sanitizer's finding must be fatal.
case $flags in *-fsanitize=*) shared="$shared -fno-sanitize-recover=all" ;; esac
# This check of C++ objects makes a system call that a confined process may not make.
case $flags in *-fsanitize=*undefined*) flags="$flags -fno-sanitize=vptr" ;; esac
# C++ already rejects these mistakes, such as a handler with the wrong signature.
strict_c='-Werror=incompatible-pointer-types -Werror=int-conversion -Werror=implicit-function-declaration'
compilers_max=4 # at a time, because each can need 500 MB, and a container may see more CPUs than it has memory for

refuse() {
    printf '%s' "$*" >"$work/why"
    exit 2
}

language_of() {
    case $1 in
    *.c) echo c ;;
    *.cpp | *.cc | *.cxx) echo cxx ;;
    *.a) echo archive ;;
    *.rs) echo rust ;;
    *.proto) echo proto ;;
    *.ts | *.mts) echo typescript ;;
    *.go) echo go ;;
    Cargo.toml | */Cargo.toml) echo cargo ;;
    *) refuse "$1 is not a source file; name a Cargo.toml, or files that end in .c, .cpp, .cc, .go, .rs, .ts," \
        ".proto or .a" ;;
    esac
}

# load_extension NAME WHAT - define the functions of extensions/NAME/build.sh. WHAT is the feature that needs them.
load_extension() {
    [ -f "$work/$1/build.sh" ] || refuse "this lockstep was built without $2;" \
        "use a released lockstep, or build it with extensions/$1"
    # shellcheck source=/dev/null
    . "$work/$1/build.sh"
}

# ---- tools ----

uses() {
    case " $languages " in *" $1 "*) ;; *) return 1 ;; esac
}

# need PACKAGE COMMAND... - the Debian package is missing if the command fails.
need() {
    package=$1
    shift
    "$@" >/dev/null 2>&1 || missing="$missing $package"
}

prints_a_path() {
    path=$("$@") && [ -e "$path" ]
}

# Prepare each line for a response file, in which a backslash protects any character.
quote_arguments() { sed 's/[^A-Za-z0-9/]/\\&/g'; }

check_native_tools() {
    if uses typescript; then check_typescript_tools; fi
    if uses cxx; then need g++ c++ --version; fi
    if uses proto; then need protobuf-compiler protoc --version; fi
    if uses protobuf_c; then
        need protobuf-c-compiler command -v protoc-gen-c
        need libprotobuf-c-dev cc $flags -E -include protobuf-c/protobuf-c.h -xc /dev/null
    fi
    if uses protobuf_cxx; then need libprotobuf-dev prints_a_path cc -print-file-name=libprotobuf.so; fi
}

check_tools() {
    missing=
    need gcc cc --version
    "check_${mode}_tools"
    [ -z "$missing" ] || refuse "tools for a $mode build are missing; install them with: sudo apt install$missing"
}

# ---- for `local --watch` ----

# Print a line for each prerequisite of the Makefile rules in these files.
list_prerequisites() {
    sed -e '/^#/d; s/^[^ ][^:]*://; s/\\$//' -e 's/\\ /\t/g; s/\\#/#/g' "$@" | tr ' \t' '\n '
}

# Write $scratch/inputs from the Makefile rules that the compilers have left, and from the list in $work/inputs.
list_inputs() {
    {
        list_prerequisites "$work"/*.d
        cat "$work/inputs"
    } 2>/dev/null | grep -vF "$work" >"$scratch/inputs" || true
}

# reuse KEY COMMAND... - run a compiler to make the current object, unless an earlier build had the same KEY.
reuse() {
    kept=$scratch/$count-$1.o
    shift
    if [ -n "$scratch" ] && [ -f "$kept" ]; then
        cp "$kept" "$work/$count.o"
    else
        "$@" -o "$work/$count.o" || return
        [ -z "$scratch" ] || { cp "$work/$count.o" "$kept.new" && mv "$kept.new" "$kept"; }
    fi
}

# Print the includes of standard and generated headers with which a C++ source begins. Nothing can change their meaning.
list_leading_includes() {
    awk '/^#include (<[a-z_]+>|"[^"]+\.pb\.h")/ { print $1, $2; next }
        /^#include <lockstep\// || /^ *(\/\/.*)?$/ || /^\/\*.*\*\/$/ { next }
        { exit }' "$1"
}

# Precompile those headers, unless an earlier build has, and set `prelude` to a file that includes them.
precompile_headers() {
    includes=$(list_leading_includes "$1")
    if ! uses proto; then includes=$(echo "$includes" | sed '/"/,$d'); fi # such a header is the user's own
    [ -n "$includes" ] || return

    prelude=$scratch/$count-$(echo "$includes ${descriptors_key:-}" | sha256sum | cut -c -32).h
    [ ! -f "$prelude.gch" ] || return 0
    rm -f "$scratch/$count"-*.gch # these files are large
    echo "$includes" >"$prelude"
    compile_cxx -x c++-header "$prelude" -o "$work/prelude.gch" 2>/dev/null && mv "$work/prelude.gch" "$prelude.gch"
}

# ---- a service ----

# Print the headers that the sources include, directly or indirectly, even if those headers are not generated yet.
list_headers() {
    for source; do
        case $source in
        *.proto | *.a | *.rs | *ts) ;;
        *) $preprocessor -MM -MG -I"$work" $flags "$source" 2>/dev/null || true ;;
        esac
    done
}

# Whether the sources include lockstep/sql.h. list_headers omits a header in angle brackets that does not exist.
includes_sql() {
    grep -q 'lockstep/sql\.h' "$work/headers.d" ||
        { [ ! -f "$work/lockstep/sql.h" ] && grep -Iq '^#include <lockstep/sql\.h>' -- "$@"; }
}

# A newer protoc accepts editions, but the protobuf library of a node does not.
check_proto_syntax() {
    if grep -Eq "^[^/*[{]*\<edition[[:space:]]*=[[:space:]]*[\"']" -- "$1"; then
        refuse "$1 uses a protobuf edition, which nodes cannot read;" 'write syntax = "proto3"; instead'
    fi
}

# filter_descriptors FILTER - cli/kit/descriptor_filter.h lists the filters.
filter_descriptors() { "$work/sdk/lockstep" --descriptor-filter "$1" <"$work/descriptors"; }

refuse_protos() {
    refuse "protoc failed; see its messages above. A type of another file needs a line such as" \
        'import "google/protobuf/timestamp.proto"; add include directories with --flags -IDIRECTORY'
}

# Print an -I argument for each directory above these .proto files, the nearest first.
proto_ancestors() {
    for path; do
        case $path in *.proto) path=$(realpath -s "$path") ;; *) continue ;; esac
        while path=${path%/*} && [ -n "$path" ]; do printf -- '-I%s\n' "$path"; done
    done
}

# proto_inspect FILE SOURCE... - let protoc parse one file. The include directories follow from the packages and the
# imports, which are not known yet, so offer every directory that could be one.
proto_inspect() {
    { echo -I/ && cat "$work/protoc.flags" && proto_ancestors "$@" && realpath -s "$1"; } >"$work/protoc.inspect"
    protoc "@$work/protoc.inspect" -I"$PWD" --descriptor_set_out="$work/descriptors" 2>"$work/protoc.errors" && return
    cat "$work/protoc.errors" >&2
    refuse_protos
}

# Print the include directory for the inspected file. This is the file's own directory, minus the package if the path
# ends with it: api/shop/v1/item.proto in package shop.v1 gives api.
proto_root() {
    folder=$(dirname "$1") package_path=$(filter_descriptors packages | tr . /)
    case /$folder in */"$package_path") folder=${folder%"$package_path"} ;; esac
    realpath -s "${folder:-.}"
}

# Print the include directory for each import of the inspected file that refers to a file among the arguments.
import_roots() {
    filter_descriptors imports | while read -r import; do
        for candidate; do
            case /$candidate in */"$import") realpath -s "${candidate%"$import"}." ;; esac
        done
    done
}

# Make descriptors.inc from the .proto files among the arguments, and from their imports.
generate_descriptors() {
    for flag in $(printf '%s' "$flags" | sed 's/-I  */-I/g'); do
        case $flag in -I?*) realpath -sm -- "${flag#-I}" ;; esac
    done | sed 's/^/-I/' >"$work/protoc.flags"

    cp "$work/protoc.flags" "$work/protoc.arguments"
    for proto; do
        case $proto in *.proto) proto_inspect "$proto" "$@" ;; *) continue ;; esac
        import_roots "$@" | sed 's/^/-I/' >>"$work/protoc.arguments"
        printf -- '-I%s\n%s\n' "$(proto_root "$proto")" "$(realpath -s "$proto")" >>"$work/protoc.files"
    done
    cat "$work/protoc.files" >>"$work/protoc.arguments"
    protoc "@$work/protoc.arguments" -I"$PWD" --include_imports --descriptor_set_out="$work/descriptors" ||
        refuse_protos

    if [ -n "$(filter_descriptors http-rules)" ]; then
        echo "warning: the google.api.http rules are ignored; send POST to /PACKAGE.SERVICE/METHOD, or to a method's" \
            "http_paths, with the whole request as the body" >&2
    fi

    od -An -v -tu1 "$work/descriptors" | sed 's/[0-9][0-9]*/&,/g' >"$work/descriptors.inc"
    proto_files=$(filter_descriptors files)
    descriptors_key=$(sha256sum <"$work/descriptors" | cut -c -32)

    # Each of these files is in one of the include directories.
    for file in $proto_files; do
        echo "$file"
        sed -n "s|^-I\(.*\)|\1/$file|p" "$work/protoc.arguments"
    done >>"$work/inputs"
}

# Generate and compile protobuf-c's code for each file. protobuf-c gets simpler descriptors than reflection and JSON do.
generate_c() {
    flags="-Wno-missing-braces $flags" # the generated macro __INIT lacks them for a oneof
    filter_descriptors protobuf-c >"$work/descriptors.simple"

    for file in $proto_files; do
        file=${file%.proto}
        count=$((count + 1))
        { protoc --descriptor_set_in="$work/descriptors.simple" --c_out="$work" "$file.proto" &&
            reuse "c-$descriptors_key" compile_native_c "$work/$file.pb-c.c"; } ||
            refuse "protobuf-c cannot translate $file.proto; write the state machine in C++, and include $file.pb.h"
    done
}

# in_parallel COPIES COMMAND... - Ctrl-C ends the parts of a pipeline, whereas background jobs would ignore it.
in_parallel() {
    copies=$1
    shift
    if [ "$copies" -gt 1 ]; then "$@" >&2 | in_parallel $((copies - 1)) "$@"; else "$@"; fi
}

# compile_unclaimed COUNT:SOURCE... - compile the sources that no parallel call has claimed.
compile_unclaimed() {
    for job; do
        count=${job%%:*}
        mkdir "$work/$count.claimed" 2>/dev/null || continue
        reuse "cxx-$descriptors_key" compile_cxx "$work/${job#*:}"
    done
}

# Generate and compile the code for protobuf's own library, which already contains the well-known types.
generate_cxx() {
    jobs=
    for file in $proto_files; do
        file=${file%.proto}
        case $file in google/protobuf/*) continue ;; esac
        count=$((count + 1))
        protoc --descriptor_set_in="$work/descriptors" --cpp_out="$work" "$file.proto"
        jobs="$jobs $count:$file.pb.cc"
    done

    # A published API imports a dozen files, and each takes seconds.
    processors=$(nproc)
    in_parallel $((processors < compilers_max ? processors : compilers_max)) compile_unclaimed $jobs

    # A pipeline has only the exit status of its last part.
    for job in $jobs; do [ -f "$work/${job%%:*}.o" ] || exit 1; done
}

# ---- compile_MODE_LANGUAGE SOURCE -o OBJECT ----

# The -Werror groups also contain warnings that correct code can trigger, and each compiler names those differently.
# One mistake in a layout fails many checks deep inside macros, so a source with layouts stops at its first error.
compile() {
    case $("$1" --version) in
    *clang*)
        harmless=-Wno-error=incompatible-pointer-types-discards-qualifiers
        brief=-fmacro-backtrace-limit=1
        ;;
    *)
        harmless='-Wno-error=format-truncation -Wno-error=format-overflow -Wno-error=format-zero-length'
        brief=-ftrack-macro-expansion=0
        ;;
    esac
    if grep -Eq 'LOCKSTEP_(LAYOUT|ENTITIES)' -- "$source"; then brief="$brief -Wfatal-errors"; else brief=; fi
    "$@" -c -Wall -Werror=date-time -Werror=return-type -Werror=format $harmless $brief \
        -I"$work" -ffile-prefix-map="$PWD"=. -ffile-prefix-map="$work"=. $flags
}

compile_native_c() { compile cc $shared -g $strict_c "$@"; }
compile_cxx() { compile c++ $shared -g -std=gnu++23 "$@"; }
compile_native_cxx() {
    if [ -n "$scratch" ] && precompile_headers "$1"; then set -- -include "$prelude" "$@"; fi
    compile_cxx "$@"
}
compile_native_rust() {
    refuse "a single .rs file is built only as entities in the sandbox;" \
        "for a managed state machine, name its Cargo.toml, which 'lockstep machine new NAME --rust' writes"
}
compile_native_archive() {
    ar t "$1" >/dev/null || refuse "$1 is not a static library; create it with: ar rcs $1 OBJECT..."
    realpath -- "$1" | quote_arguments >>"$work/archives"
    if nm -u "$1" 2>/dev/null | grep -Eq ' (_Z|__gxx_|__cxa_guard)'; then languages="$languages cxx"; fi
}
compile_native_proto() { :; }

# ---- link_MODE ----

# Print the arguments with which the plugin carries the parts of the compiler's runtime that it uses, because a node's
# libstdc++ and libgcc_s may be older. The unwinder stays shared, so that exceptions can cross libraries.
list_cxx_runtime_arguments() {
    # A sanitizer's runtime intercepts calls of the shared libstdc++. Some distributions package the static one apart.
    case $flags in *-fsanitize=* | *-stdlib=libc++*) return 0 ;; esac
    prints_a_path c++ $flags -print-file-name=libstdc++.a || return 0
    echo -static-libstdc++ -lgcc -Wl,--gc-sections

    # That copy and the one that libprotobuf loads must have the same exception state (cxx_exceptions.c).
    echo -Wl,--undefined=lockstep_cxx_exceptions -ldl
    printf -- '-Wl,--wrap=__cxa_%s\n' get_globals get_globals_fast allocate_exception free_exception

    # libstdc++ now defines these symbols, or uses them itself. `machine check` must still see the state machine's uses.
    hidden='secure_getenv|fputs|fwrite|fprintf|_ZSt4cout|_ZSt4cerr|_ZNSt13random_device.*'
    { nm -u "$work"/*.o && xargs -r nm -u <"$work/archives"; } 2>/dev/null |
        sed -En "s/^ *U ($hidden)\$/-Wl,--defsym=lockstep_uses_\1=0/p" | sort -u

    if c++ $flags -Wl,--version 2>/dev/null | grep -q '^GNU ld'; then
        printf '%s\n' "-T$work/sdk/strip_libstdcxx.ld" | quote_arguments
    fi
}

# Such a library must share one libstdc++ with the plugin, or their error codes would never compare equal. libprotobuf
# has no such interface, and also exports some templates of the standard library.
calls_shared_cxx_library() {
    nm -Du "$work/machine.so" | grep ' U _Z' | grep -Eqv '6google8protobuf|4absl| _Z(T[VIS])?N?K?St'
}

# Within a group, the order of the static libraries does not matter.
link_objects() {
    $linker -shared $bind_locally "$work"/*.o -o "$work/machine.so" \
        -Wl,--start-group "@$work/archives" "$work/sdk/liblockstep-machine.a" -Wl,--end-group \
        -Wl,--as-needed $flags $libraries "$@" -lm
}

link_native() {
    if nm "$work"/*.o | grep -q ' U lockstep_entities_load$'; then
        load_extension entities entities
        [ "$wanted" = native ] || refuse "LOCKSTEP_ENTITIES is in an included file;" \
            "for the sandbox, move it to a source, or else add --native"
    fi

    if uses cxx; then linker=c++; else linker=cc; fi
    if uses protobuf_c; then libraries=-lprotobuf-c; else libraries=; fi
    if uses protobuf_cxx; then libraries="$libraries -lprotobuf"; fi

    touch "$work/archives" "$work/runtime"
    if uses sql; then add_sql_library; fi
    if uses cxx; then list_cxx_runtime_arguments >"$work/runtime"; fi
    link_objects "@$work/runtime"

    if [ -s "$work/runtime" ] && calls_shared_cxx_library; then link_objects; fi
}

# ---- a Cargo project ----

# build_cargo MANIFEST
build_cargo() {
    [ $# = 1 ] || refuse "name only Cargo.toml; the project lists its own sources and .proto files"
    command -v cargo >/dev/null || refuse "the command cargo is missing; install it with: sudo apt install cargo"
    cd "$(dirname "$1")" # cargo reads its configuration from the current directory

    # A failed build lists no inputs.
    find "$PWD" \( -name target -o -name '.?*' \) ! -path "$PWD" -prune -o \( -name '*.rs' -o -name '*.proto' \) -print \
        >>"$work/inputs"

    # The crate links this binary's runtime. cargo would rebuild the crate if the library's path or time changed.
    cargo metadata --no-deps --format-version 1 >"$work/metadata.json"
    library=$(sed 's/.*"target_directory":"\([^"]*\)".*/\1/' "$work/metadata.json")/lockstep/liblockstep-machine.a
    install -CD -m 644 "$work/sdk/liblockstep-machine.a" "$library"

    LOCKSTEP_LIBDIR=${library%/*} cargo build --release --lib --message-format json-render-diagnostics $flags \
        >"$work/artifacts.json"
    plugin=$(sed -n '/"crate_types":[^]]*"cdylib"/ s/.*"\([^"]*\.so\)".*/\1/p' "$work/artifacts.json" | tail -n 1)
    [ -n "$plugin" ] || refuse "$1 builds no plugin;" 'add crate-type = ["cdylib"] to its section [lib]'

    cp "$plugin" "$work/machine.so"
    [ -z "$scratch" ] || list_cargo_inputs "${plugin%.so}.d" "$(dirname "${library%/*}")"
}

# list_cargo_inputs RULE TARGET_DIRECTORY - files that the build has generated must not cause the next build.
list_cargo_inputs() { list_prerequisites "$1" | grep -vF "$2/" >>"$work/inputs" || true; }

# ---- main ----

languages=c count=100 # all objects have three digits, so *.o has the order of the sources
for source; do
    [ -f "$source" ] || refuse "there is no file $source"
    languages="$languages $(language_of "$source")"
    case $source in *.proto) check_proto_syntax "$source" ;; esac
done
case $1 in *.a) refuse "$1 is a library; name the source that defines the state machine first" ;; esac

[ -z "$scratch" ] || trap list_inputs EXIT

# These languages have build tools of their own.
if uses cargo; then
    build_cargo "$@"
    exit
elif uses go; then
    load_extension go Go
    build_go "$@"
    exit
fi

if uses typescript; then
    load_extension typescript TypeScript
    prepare_typescript "$@"
fi

# Only entities can run in the sandbox.
mode=native
if [ "$wanted" = auto ] && grep -EIiq '\<lockstep_entities\>|\<entities! *[({]' -- "$@"; then
    load_extension entities entities
    prepare_sandbox
fi

list_headers "$@" >"$work/headers.d"

# The generated headers that the sources include tell us which protobuf library they use.
if uses proto; then
    headers=$(cat "$work/headers.d")
    case $headers in *.pb-c.h*) languages="$languages protobuf_c" ;; esac
    case $headers in *.pb.h*) languages="$languages protobuf_cxx" ;; esac
fi
if ! uses proto && [ -f "${1%.*}.proto" ] && grep -q '"descriptors\.inc"' -- "$@"; then
    refuse "the service's definition is missing; also name ${1%.*}.proto"
fi

if [ -z "$scratch" ] || [ ! -f "$scratch/tools for $mode $languages" ]; then check_tools; fi
[ -z "$scratch" ] || touch "$scratch/tools for $mode $languages"

# Only a state machine that includes lockstep/sql.h gets our SQLite; any other may bring its own.
if [ "$mode" = native ] && includes_sql "$@"; then
    load_extension sql SQL
    prepare_sql
fi

if uses proto; then generate_descriptors "$@"; fi
if uses protobuf_c; then generate_c; fi
if uses protobuf_cxx; then generate_cxx; fi

for source; do
    count=$((count + 1))
    "compile_${mode}_$(language_of "$source")" "$source" -o "$work/$count.o"
done
"link_$mode"

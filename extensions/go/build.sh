# SPDX-License-Identifier: Apache-2.0
# build.sh - the part of `lockstep machine build` that compiles Go.
# sdk/build.sh reads this file, and shares its variables and functions.
#
# Unlike the other languages, this build writes into the author's module: the package lockstep, and the code for the
# .proto files. So `go build`, `go vet`, `go test` and gopls see the same code as this script.
# shellcheck shell=sh disable=SC2034,SC2154 # the variables are those of sdk/build.sh
# shellcheck disable=SC2086 # lists of flags are split into words on purpose

go_generator=google.golang.org/protobuf/cmd/protoc-gen-go

# The tags leave out the C library's resolvers, which the kit would report as nondeterministic.
go_flags='-trimpath -buildvcs=false -tags=netgo,osusergo'

# The generator and the check are position-independent like the plugin, so that they share its compiled packages.
go_run="go run -buildmode=pie $go_flags"

in_go_package() { (cd "$go_package" && "$@"); }

# Set go_package to the directory of the .go files among the arguments.
find_go_package() {
    go_package=
    for source; do
        case $source in
        *.proto) continue ;;
        *.go) directory=$(realpath "$(dirname "$source")") ;;
        *) refuse "$source cannot be combined with Go; name only .go and .proto files" ;;
        esac

        [ "${go_package:=$directory}" = "$directory" ] ||
            refuse "the .go files are in several directories; name one file of the package main, which imports the others"
    done
}

check_go_tools() {
    if uses proto; then need protobuf-compiler protoc --version; fi

    advice='install Go 1.26 or later from https://go.dev/dl/, and add it to PATH'
    command -v go >/dev/null || refuse "the command go is missing; $advice"

    version=$(in_go_package go env GOVERSION)
    case $version in
    '' | go1.1[0-9]* | go1.2[0-5]*) refuse "${version:-this Go} is too old; $advice" ;;
    esac
}

# Set go_root to the module's directory, and go_module to its path.
find_go_module() {
    go_mod=$(in_go_package go env GOMOD)
    [ -f "$go_mod" ] || refuse "$go_package is not in a Go module; 'lockstep machine new NAME --go' creates one"
    go_root=${go_mod%/*}
    echo "$go_mod" >>"$work/inputs"

    go mod edit -print "$go_mod" >"$work/go.mod"
    go_module=$(awk '$1 == "module" { print $2 }' "$work/go.mod")
    grep -Eq '(^|[[:space:]])lockstep( v[^ ]+)? => \./\.lockstep\>' "$work/go.mod" ||
        refuse "$go_mod does not use the package that matches this binary;" \
            "run: go mod edit -require lockstep@v0.0.0 -replace lockstep=./.lockstep -tool $go_generator"
}

# Put the module lockstep together in $work/module, with the headers and the library that its cgo directives name.
assemble_lockstep_module() (
    cd "$work" || exit
    mkdir -p module/include/lockstep module/lib

    # The module's files were unpacked next to the headers, because both directories are called lockstep.
    mv lockstep/*.go lockstep/*.c lockstep/shim.h lockstep/go.mod locksteptest module
    cp lockstep/*.h module/include/lockstep
    cp sdk/liblockstep-machine.a module/lib

    # Go's build cache notices only the files in the package's own directory.
    echo "/* $(cat module/include/lockstep/* module/lib/* | sha256sum) */" >module/sdk_digest.h
    printf '# Written by lockstep machine build. Do not edit this directory.\n*\n' >module/.gitignore
)

# `go mod vendor` copies neither the headers nor the library, and its copy would outlive an upgrade of lockstep.
install_lockstep_module() (
    exec 9<"$go_root"
    flock 9 # the tests of several packages may build at the same time

    for copy in .lockstep vendor/lockstep; do
        [ $copy = .lockstep ] || [ -f "$go_root/vendor/modules.txt" ] || continue
        diff -r "$work/module" "$go_root/$copy" >/dev/null 2>&1 && continue

        rm -rf "${go_root:?}/$copy"
        cp -r "$work/module" "$go_root/$copy"
    done
)

# Print protoc's arguments that add the module's own imported files to the named ones, and that put each of these files
# into MODULE/pb unless its go_package is in the module. An import with the go_package of a named file counts as the
# module's own, because the published package would register the named file a second time.
map_go_packages() {
    protoc "@$work/protoc.arguments" -I"$PWD" --descriptor_set_out="$work/descriptors.named"
    "$work/sdk/lockstep" --descriptor-filter go-packages <"$work/descriptors.named" >"$work/go-packages.named"

    filter_descriptors go-packages | awk -F '[;:]' -v module="$go_module" '
        { package = $1; file = substr($0, index($0, ":") + 1); is_inside = index(package "/", module "/") == 1 }
        NR == FNR { named_files[file]; named_packages[package]; next }
        !is_inside && package != "" && !(package in named_packages) { next }
        !(file in named_files) { print file }
        !is_inside { print "--go_opt=M" file "=" module "/pb;pb" }' "$work/go-packages.named" -
}

# Generate the code with the module's own version of protobuf. Unchanged files keep their times, for editors and make.
generate_go() {
    generate_descriptors "$@"
    map_go_packages >"$work/protoc.go"

    # shellcheck disable=SC2016 # the wrapper expands the variable
    printf '#!/bin/sh\ncd "$GO_ROOT" && exec %s\n' "$go_run $go_generator" >"$work/protoc-gen-go"
    chmod +x "$work/protoc-gen-go"
    mkdir "$work/generated"
    GO_ROOT=$go_root protoc "@$work/protoc.arguments" -I"$PWD" "@$work/protoc.go" --plugin="$work/protoc-gen-go" \
        --go_out="$work/generated" --go_opt=module="$go_module" ||
        refuse "protoc-gen-go failed; see its messages above, and make sure that go.mod has the line:" \
            "tool $go_generator"

    find "$work/generated" -type f -printf '%P\n' | while read -r file; do
        echo "$go_root/$file" >>"$work/generated.list"
        cmp -s "$work/generated/$file" "$go_root/$file" || install -D -m 644 "$work/generated/$file" "$go_root/$file"
    done
}

# A new module has no dependencies yet, and can be tidied only once its generated packages exist. Until then, download
# only the generator: for the other packages, `go list` would choose the latest versions instead of gRPC's own.
prepare_new_go_module() (
    trap '[ $? = 0 ] || rm -f "$go_root/go.sum"' EXIT # so that the next build starts over

    in_go_package go list -mod=mod -deps $go_generator >/dev/null ||
        refuse "Go cannot download the module's dependencies; see its messages above. Without a network," \
            "run this build and 'go mod vendor' on another host, and copy the module from there"
    if uses proto; then generate_go "$@"; fi
    in_go_package go mod tidy
)

# For `local --watch`: the files of all packages that the author can edit, except those that this build has written.
list_go_inputs() {
    # shellcheck disable=SC2016 # a template of Go
    template='{{if and .Module (or .Module.Main .Module.Replace) (ne .Module.Path "lockstep")}}
        {{- range .GoFiles}}{{$.Dir}}/{{println .}}{{end}}
        {{- range .CgoFiles}}{{$.Dir}}/{{println .}}{{end}}
        {{- range .InvalidGoFiles}}{{$.Dir}}/{{println .}}{{end}}
        {{- range .EmbedFiles}}{{$.Dir}}/{{println .}}{{end}}{{end}}'

    touch "$work/generated.list"
    in_go_package go list -e -deps $go_flags $go_own_flags -f "$template" . |
        grep -vxFf "$work/generated.list" >>"$work/inputs" || true
}

check_go_determinism() {
    in_go_package go list -export -deps -json=ImportPath,Dir,Export,GoFiles,CgoFiles,Module \
        -buildmode=c-shared $go_flags $go_own_flags . >"$work/packages.json"
    in_go_package $go_run "$work"/determinism/*.go "$PWD" <"$work/packages.json" >"$work/findings"
    [ -s "$work/findings" ] || return 0

    cat "$work/findings"
    refuse "the lines above could make replicas diverge; fix them, or end each harmless one with" \
        "//lockstep:allow REASON"
}

# build_go SOURCE...
build_go() {
    export CGO_ENABLED=1 CC=cc
    mode=go
    go_own_flags=$(printf ' %s' "$flags" | sed 's/ -I *[^ ]*//g') # the others are for protoc

    find_go_package "$@"
    check_tools
    find_go_module

    # binutils 2.40 finds no lines in Go's DWARF 5. A later Go may no longer know this setting.
    experiments=${GOEXPERIMENT:+$GOEXPERIMENT,}nodwarf5
    if in_go_package env GOEXPERIMENT="$experiments" go tool compile -V >/dev/null 2>&1; then
        export GOEXPERIMENT="$experiments"
    fi

    assemble_lockstep_module
    install_lockstep_module

    if [ ! -f "$go_root/go.sum" ] && [ ! -d "$go_root/vendor" ]; then
        prepare_new_go_module "$@"
    elif uses proto; then
        generate_go "$@"
    fi

    [ -z "$scratch" ] || list_go_inputs

    # Despite -trimpath, the build id would depend on the module's directory, which is in the flags of cgo.
    in_go_package go build -buildmode=c-shared -ldflags=-buildid= $go_flags $go_own_flags -o "$work/machine.so" .
    check_go_determinism
}

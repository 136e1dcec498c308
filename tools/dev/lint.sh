# SPDX-License-Identifier: Apache-2.0
# ./dev fmt, and the lint checks of ./dev test. tools/README.md lists the tools and their configuration files.
# Each language has a function format_LANGUAGE, which obeys $format_mode, and may have a function lint_LANGUAGE.

languages=(c python javascript rust go shell proto meson markdown)
format_mode='check' # or 'write'

conda_bin=build/lint/conda/bin
npm_prefix=build/lint/npm

# ---- installing the pinned tools ----

# Each installation keeps a copy of its list of versions, written last. A changed list or an interrupted installation
# therefore starts again.
install_conda_tools() {
    rm -rf build/lint/conda
    micromamba create --yes --root-prefix "$PWD/build/lint/cache" --prefix "$PWD/build/lint/conda" \
        --override-channels --channel conda-forge --file tools/lint/environment.yml || return
    rm -rf build/lint/cache
    cp tools/lint/environment.yml build/lint/conda/installed
}

install_npm_tools() {
    rm -f "$npm_prefix/installed"
    npm ci --prefix "$npm_prefix" --no-audit --no-fund --ignore-scripts &&
        cp tools/lint/package-lock.json "$npm_prefix/installed"
}

# prepare_tools LANGUAGE: returns false, after counting a skip or a failure, if the tools are unavailable
prepare_tools() {
    case $1 in
    c)
        ensure fmt
        [ "$(clang_format)" = clang-format ] || ensure fmt13
        ;;
    rust | go) ensure "$1" ;;
    javascript | markdown)
        ensure node
        # Node.js resolves imports relative to the importing file, so the configuration must be next to node_modules.
        mkdir -p "$npm_prefix"
        cp tools/lint/{package.json,package-lock.json,*.mjs} "$npm_prefix"
        cmp -s tools/lint/package-lock.json "$npm_prefix/installed" && return
        check "install linters from npm" install_npm_tools
        ;;
    python | shell | proto | meson)
        [ "$1" != shell ] || ensure shell
        [ "$1" != proto ] || ensure build
        cmp -s tools/lint/environment.yml build/lint/conda/installed && return
        has_micromamba "format and lint $1" && check "install linters from conda-forge" install_conda_tools
        ;;
    esac
}

# ---- finding files ----

# sources PATTERN...: prints the files with such names, one per line. It does without git, for unpacked archives.
sources() {
    local pattern
    for pattern; do
        find . \( -path ./build -o -path ./install -o -name .git -o -name node_modules -o -name target \
            -o -path './subprojects/*-*' \) -prune -o -type f -name "$pattern" -printf '%P\n'
    done
}

# on_files [XARGS_OPTION...] COMMAND...: runs the command on the files that the input names
on_files() { xargs --delimiter '\n' --no-run-if-empty "$@"; }

c_files() { sources '*.[ch]' '*.cc' '*.[ch]pp'; }

python_files() {
    sources '*.py' '*.pyi'
    grep -rls --exclude '*.*' '^#!.*python' {.,extensions/*}/tests/bench || true # an extension may be missing
}

script_files() { sources '*.[jt]s' '*.[cm][jt]s'; }

javascript_files() { script_files && sources '*.html'; }

shell_files() {
    sources '*.sh'
    printf '%s\n' dev .ci/run tests/timed tools/dev/cached-compiler tools/dist/debian/lockstep.{postinst,prerm,postrm}
}

# by_mode CHECK_OPTION WRITE_OPTION: prints the formatter's option for $format_mode
by_mode() {
    if [ "$format_mode" = check ]; then echo "$1"; else echo "$2"; fi
}

# ---- the languages ----

# Prints the command of the C formatter. Versions 14 to 19 agree on this tree, but later ones do not.
clang_format() {
    case $(clang-format --version 2>&1) in
    *"version 1"[4-9].*) echo clang-format ;;
    *) echo clang-format-19 ;;
    esac
}

# format_c [FORMATTER]
format_c() {
    c_files | on_files -P "$processors" -n 100 "${1:-$(clang_format)}" --Werror "$(by_mode --dry-run -i)"
}

lint_c() { python3 tests/include_table.py; }

format_python() { python_files | on_files "$conda_bin/ruff" format "$(by_mode --check --quiet)"; }

lint_python() { python_files | on_files "$conda_bin/ruff" check --output-format concise; }

prettier() {
    on_files "$npm_prefix/node_modules/.bin/prettier" --log-level warn "$(by_mode --check --write)" "$@"
}

format_javascript() { { javascript_files && sources '*.css'; } | prettier; }

lint_javascript() {
    javascript_files |
        on_files "$npm_prefix/node_modules/.bin/eslint" --config "$npm_prefix/eslint.config.mjs" --max-warnings 0
}

# /usr/bin comes first for Rust, because a toolchain from rustup would shadow the distribution's.
format_rust() { sources '*.rs' | on_files /usr/bin/rustfmt "$(by_mode --check --emit=files)"; }

lint_rust() { PATH=/usr/bin:$PATH tools/lint/clippy.sh build/lint/rust; }

format_go() {
    local differences
    # gofmt exits with 0 even if it finds differences.
    differences=$(sources '*.go' | on_files gofmt "$(by_mode -d -w)") || return
    echo "$differences"
    [ -z "$differences" ]
}

# The gRPC clients in examples/ import generated stubs, so the system tests that generate those also vet the clients.
# The extension for Go needs a newer Go than Debian 12 has, so `./dev test long go` vets it.
lint_go() {
    sources '*.go' | grep -v -e ^extensions/entities/examples/go/ -e ^examples/service/ -e ^extensions/go/ |
        GOCACHE=$PWD/build/go-cache on_files -n 1 go vet
}

format_shell() { shell_files | on_files "$conda_bin/shfmt" --indent 4 "$(by_mode --diff --write)"; }

# The modules in tools/dev share their variables, so they are checked together, through ./dev.
lint_shell() { shell_files | grep -v '^tools/dev/.*\.sh$' | on_files shellcheck --external-sources --check-sourced; }

format_proto() {
    local options=(--write)
    [ "$format_mode" = write ] || options=(--diff --exit-code)
    sources '*.proto' | on_files -P "$processors" -n 1 "$conda_bin/buf" format "${options[@]}"
}

# buf reads a descriptor set, so that protoc resolves the imports as it does in the build.
lint_proto() {
    local file root status=0 set=build/lint/proto.binpb

    for file in $(sources '*.proto'); do
        case $file in
        proto/*) root=proto ;;
        *) root=${file%/*} ;;
        esac
        protoc -I"$root" -I/usr/include --include_imports --include_source_info -o "$set" "$file" &&
            "$conda_bin/buf" lint --config tools/lint/buf.yaml --path "${file#"$root"/}" "$set" || status=1
    done
    return "$status"
}

format_meson() {
    sources meson.build meson_options.txt |
        on_files "$conda_bin/meson" format --configuration tools/lint/meson.format "$(by_mode --check-diff --inplace)"
}

format_markdown() { sources '*.md' | prettier --plugin "./$npm_prefix/markdown.mjs"; }

lint_markdown() { python3 tests/links.py; }

# ---- the levels ----

# check_languages LANGUAGE...
check_languages() {
    local language hint
    hint=$(by_mode ' (./dev fmt fixes it)' '')

    for language; do
        prepare_tools "$language" || continue
        check "format $language$hint" "format_$language"
        if declare -F "lint_$language" >/dev/null; then check "lint $language" "lint_$language"; fi
    done
}

# For ./dev test, which must work with the distribution's packages alone.
lint_quick() {
    check_with "$(clang_format)" "format c (./dev fmt fixes it)" format_c
    check_with shellcheck "shellcheck" lint_shell
    check "include table" lint_c
    check "Markdown links" lint_markdown
}

lint_all() {
    check_languages "${languages[@]}"
    check "format c: the same with Debian 13's clang-format" format_c clang-format-19
    analyse_all
}

# format_and_lint [--check] [LANGUAGE...]
format_and_lint() {
    local language
    if [ "${1:-}" = --check ]; then shift; else format_mode='write'; fi
    [ $# -gt 0 ] || set -- "${languages[@]}"
    for language; do
        [[ " ${languages[*]} " == *" $language "* ]] ||
            die "fmt: unknown language '$language'; choose from: ${languages[*]}"
    done

    set +e # a failure is counted, and the other checks continue
    check_languages "$@"
    report_counts
}

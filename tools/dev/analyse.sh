# SPDX-License-Identifier: Apache-2.0
# clang-tidy, mypy and tsc, for the files that are not exempt. `./dev test lint` runs them; see tools/README.md.

exempt_list=tools/lint/exempt.txt

# These filters read and print one file name per line.
without_exempt() { awk 'NR == FNR { exempt[$0]; next } !($0 in exempt)' "$exempt_list" -; }
without_tests() { awk '!/(^|\/)tests?\/|\.test\.[a-z]+$/'; }

# A line that outlasted its file would exempt the next file of that name. An extension may be missing, though.
check_exempt_list() {
    local file status=0
    while read -r file; do
        if [[ $file == \#* || -f $file ]]; then continue; fi
        if [[ $file =~ ^extensions/[^/]+ && ! -d ${BASH_REMATCH[0]} ]]; then continue; fi

        echo "$exempt_list: there is no $file; remove that line, or update it if the file has moved"
        status=1
    done <"$exempt_list"
    return "$status"
}

# Builds the headers that clang-tidy needs from build/.
compile_headers() {
    local headers
    compile_quick enabled build.ninja || return
    mapfile -t headers < <(ninja -C build -t targets all | sed -n 's/\(\.h\): CUSTOM_COMMAND.*/\1/p')
    ninja -C build -j "$processors" "${headers[@]}"
}

analyse_c() { c_files | without_exempt | on_files -P "$processors" -n 1 tools/lint/tidy.sh; }

# Each file gets a run of its own, because mypy rejects two modules of the same name.
analyse_python() {
    python_files | without_exempt | without_tests | on_files -n 1 "$conda_bin/mypy" --config-file tools/lint/mypy.ini
}

analyse_javascript() { script_files | without_exempt | without_tests | on_files node "$npm_prefix/tsc.mjs"; }

analyse_all() {
    check "the list of exempt files" check_exempt_list
    check "clang-tidy" analyse_c
    prepare_tools javascript || return 0
    check "tsc" analyse_javascript

    prepare_tools python || return 0
    check "mypy" analyse_python
    check "clang-tidy, mypy and tsc find planted bugs" python3 -B tests/test_analysers.py
}

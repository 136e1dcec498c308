# SPDX-License-Identifier: Apache-2.0
# checks.awk NAMED.wat GUEST.wat - prints the guest with the checks of runtime.c at every function, loop and memory
# access. Also writes names.inc and data.inc for runtime.c.
#
# Both inputs are the same module in WebAssembly's text format, with one instruction per line. NAMED.wat has the
# original function names, which are ambiguous in that format for C++. GUEST.wat has generated names.
#
# The output declares no memory. If this script misses a memory instruction, wat2wasm therefore rejects the module.

# Declare the import of a check, once.
function import(check, signature,    name) {
    if (check in imported) return
    imported[check] = 1
    name = check
    sub(/\./, "_", name)
    print "(import \"lockstep\" \"" name "\" (func $check:" check " " signature "))"
}

# Count the matches in the current line.
function count(pattern,    line) {
    line = $0
    return gsub(pattern, "", line)
}

# Print the current instruction with its check. A load or store passes its static offset as an extra argument.
function print_checked(    offset) {
    if ($1 ~ /^memory\./ && $1 in imported) {
        print "call $check:" $1
    } else if ($1 ~ ACCESS) {
        offset = $2 ~ /^offset=/ ? substr($2, 8) : 0
        print "i32.const " offset " call $check:" $1
    } else if ($1 == "loop") {
        print $0 "\ncall $check:step"
    } else if ($1 == "return") {
        print "call $check:leave return"
    } else {
        print
    }
}

BEGIN {
    ACCESS = "^[if](32|64)\\.(load|store)"
    print "(module"
    import("enter", "(param i32)")
    import("leave", "")
    import("step", "")
    import("memory.fill", "(param i32 i32 i32)")
    import("memory.copy", "(param i32 i32 i32)")
    import("memory.size", "(result i32)")
    import("memory.grow", "(param i32) (result i32)")
}

# ---- NAMED.wat: the functions' names, and the kinds of access that occur ----

NR == FNR {
    if ($1 == "(func") {
        name = substr($2, 2)
        gsub(/[^A-Za-z0-9]/, "_", name)
        print "\"" name "\"," >"sandbox/names.inc"
    } else if ($1 ~ ACCESS) {
        sub(/\)$/, "", $1)
        type = substr($1, 1, 3)
        import($1, $1 ~ /load/ ? "(param i32 i32) (result " type ")" : "(param i32 " type " i32)")
    }
    next
}

# ---- GUEST.wat: a function's body becomes a block, so that a branch out of the body reaches `leave`, too ----

$1 == "(func" {
    result = match($0, /\(result [^)]*\)/) ? substr($0, RSTART, RLENGTH) : ""
    prologue = "i32.const " functions++ " call $check:enter block " result "\n"
}

# `open` counts parentheses to find the end of the function. The prologue must follow the declarations of locals.
$1 == "(func" || open > 0 {
    open += count("\\(") - count("\\)")
    if (open == 0) sub(/\)$/, "")
    if (prologue != "" && $1 !~ /^\(/) {
        printf "%s", prologue
        prologue = ""
    }
    print_checked()
    if (open == 0) print prologue "end call $check:leave)"
    next
}

# Data segments become C strings. A hexadecimal escape in C has no length limit, so the string is closed after each
# one.
$1 == "(data" {
    match($0, /i32\.const [0-9]+/)
    address = substr($0, RSTART + 10, RLENGTH - 10)
    split($0, quoted, "\"")
    chunks = split(quoted[2], chunk, "\\")
    printf "DATA(%s, \"%s", address, chunk[1] >"sandbox/data.inc"
    for (i = 2; i <= chunks; i++) printf "\\x%s\"\"%s", substr(chunk[i], 1, 2), substr(chunk[i], 3) >"sandbox/data.inc"
    print "\");" >"sandbox/data.inc"
    if (quoted[3] == "))") print ")"
    next
}

$1 == "(module" || $1 == "(memory" || /^ *\(export "memory"/ { next }
$1 == "(export" { sub(/"__/, "\"") } # wasm2c would escape these underscores
{ print }

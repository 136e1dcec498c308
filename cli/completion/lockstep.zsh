#compdef lockstep
# SPDX-License-Identifier: Apache-2.0
# Completion for zsh. If the program offers no word, files are offered.
local -a offers
offers=(${(f)"$(${~words[1]} complete -- "${(@Q)words[2,CURRENT-1]}" "$PREFIX" 2>/dev/null)"})
compadd -a offers || _files

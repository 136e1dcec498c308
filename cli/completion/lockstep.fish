# SPDX-License-Identifier: Apache-2.0
# Completion for fish. If the program offers no word, files are offered.
function __lockstep_complete
    set -l words (commandline -opc)
    set -l begun (commandline -ct)
    set -l program (string replace -r '^~' $HOME -- $words[1])
    $program complete -- $words[2..] "$begun" 2>/dev/null | string match '*'; or __fish_complete_path "$begun"
end
complete -c lockstep -f -a '(__lockstep_complete)'

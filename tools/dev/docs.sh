# SPDX-License-Identifier: Apache-2.0
# ./dev docs: builds the documentation site, which docs/site/README.md describes.

build_site() { /usr/bin/python3 -B docs/site/build.py build; }

# docs [serve]
docs() {
    [[ $* == '' || $* == serve ]] || die "docs: unknown argument '$*'; run ./dev help"

    ensure build docs
    build lockstep
    step "documentation site" build_site

    if [ "$*" = serve ]; then exec python3 -m http.server --bind 127.0.0.1 --directory build/site/html; fi
    say "the site is in build/site/html; ./dev docs serve shows it with a working search"
}

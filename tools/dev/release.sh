# SPDX-License-Identifier: Apache-2.0
# ./dev package, release and surface. The scripts in tools/dist/ do the packaging itself.

package() {
    case "$*" in
    tarball)
        ensure typescript tarball
        step "build the archive" tools/dist/tarball.py build/package || return
        du -h build/package/*.tar.xz
        return
        ;;
    debs) ensure build typescript debs ;;
    '')
        [ "$(id -u)" = 0 ] || die "package: the image needs root; run sudo ./dev package, or ./dev package debs"
        ensure build typescript debs root image
        ;;
    *) die "package: unknown argument '$*'; run ./dev help" ;;
    esac
    [ -e .git ] || die "package: the version comes from the newest commit; run this in a git checkout"
    local status=0
    tools/dist/package.sh build/package "$@" || status=$?
    # After `sudo ./dev package`, the user must still be able to build.
    if [ -n "${SUDO_UID:-}" ]; then chown "$SUDO_UID" build build/package build/package/* || true; fi
    return "$status"
}

release() {
    [ "$(id -u)" = 0 ] || die "release: the image needs root; run sudo ./dev release"
    [ -e .git ] || die "release: run this in a git checkout"
    ensure build typescript debs root image node release tarball
    step "mutants: every patch applies" python3 tests/mutants/run.py --check --strict
    tools/dist/release.sh build/release
    if [ -n "${SUDO_UID:-}" ]; then chown -R "$SUDO_UID" build/release && chown "$SUDO_UID" build; fi
}

surface() {
    build_for_tests lockstep
    exec tests/releases/surface.py build --update
}

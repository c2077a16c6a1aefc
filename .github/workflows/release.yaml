name: Release

on:
  push:
    tags: ['v[0-9]+.[0-9]+.[0-9]+*']

permissions:
  contents: read

env:
  VERSION: ${{ github.ref_name }}

jobs:
  # The binaries are copied out of the image, so both have the same bytes and need only Debian 12's glibc.
  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v4
      - name: Build the image
        run: docker build --file deploy/Dockerfile --tag ledger .
      - name: Check that the tag names the version of the binaries
        run: test "$(docker run --rm ledger --version)" = "ledger ${VERSION#v}"
      - name: Package the binaries
        run: |
          name="ledger-$VERSION-linux-$ARCH"
          mkdir dist
          docker cp "$(docker create ledger):/usr/local/bin" "$name"
          rm "$name/grpcurl"
          cp LICENSE-APACHE LICENSE-MIT README.md "$name"
          tar --create --gzip --file "dist/$name.tar.gz" "$name"
          docker build --file deploy/Dockerfile --target debug --output "$name-debug" .
          tar --create --gzip --file "dist/$name-debug.tar.gz" "$name-debug"
      - uses: actions/upload-artifact@v4
        with:
          name: binaries-${{ matrix.arch }}
          path: dist/
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - name: Push the image
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:$VERSION-$ARCH"
          docker tag ledger "$image"
          docker push "$image"

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - name: Publish the multi-architecture image
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:$VERSION"
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Publish the release
        working-directory: dist
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum -- *.tar.gz >SHA256SUMS
          gh release create "$VERSION" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes -- *

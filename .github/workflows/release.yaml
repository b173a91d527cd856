# Publishes a release when a tag such as v0.2.0 is pushed: programs for two architectures, an image
# for both, the Helm chart, and the client libraries. The release stays a draft until everything is
# published.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write # the release and its files
  packages: write # the image and the chart

env:
  TAG: ${{ github.ref_name }}
  GH_TOKEN: ${{ github.token }}
  REGISTRY: ghcr.io

jobs:
  draft:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - name: Create the draft
        run: |
          version=$(deploy/release/version "$TAG")
          deploy/release/notes "$version" > notes.md
          gh release create "$TAG" --draft --verify-tag --title "Sluice $version" --notes-file notes.md

  build:
    needs: draft
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: x86_64 }
          - { runner: ubuntu-24.04-arm, arch: aarch64 }
    runs-on: ${{ matrix.runner }}
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
      - name: Log in to the registry
        run: echo "$GH_TOKEN" | docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin
      - name: Build and push the image, with a list of its software
        run: |
          version=$(deploy/release/version "$TAG")
          # The default builder cannot attach this list (SBOM) to an image.
          docker buildx create --use
          docker buildx build --file deploy/Dockerfile --push --sbom=true --provenance=mode=max \
            --build-arg VERSION="$version" \
            --build-arg REVISION="$GITHUB_SHA" \
            --build-arg SOURCE="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --tag "$REGISTRY/${GITHUB_REPOSITORY,,}:$version-$ARCH" .
      - name: Add the program to the release
        run: |
          version=$(deploy/release/version "$TAG")
          name=sluice-$version-linux-$ARCH
          # This uses the layers of the step before.
          docker buildx build --file deploy/Dockerfile --target program --output "$name" .
          cp LICENSE README.md CHANGELOG.md "$name"
          tar --create --gzip --file "$name.tar.gz" "$name"
          sha256sum "$name.tar.gz" > "$name.tar.gz.sha256"
          gh release upload "$TAG" "$name.tar.gz" "$name.tar.gz.sha256"

  publish:
    needs: build
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - name: Add the client libraries to the release
        run: |
          mkdir packages
          deploy/release/clients packages
          gh release upload "$TAG" packages/*
      - name: Publish the image, the chart and the release
        run: |
          version=$(deploy/release/version "$TAG")
          image=$REGISTRY/${GITHUB_REPOSITORY,,}
          echo "$GH_TOKEN" | docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin
          docker buildx imagetools create --tag "$image:$version" --tag "$image:latest" \
            "$image:$version-x86_64" "$image:$version-aarch64"
          echo "$GH_TOKEN" | helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin
          deploy/release/chart "oci://$image/charts"
          gh release edit "$TAG" --draft=false

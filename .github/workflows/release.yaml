# Tests, builds and publishes a release when a tag such as v0.2.0 is pushed. Started by hand on a
# branch, it does everything except publishing. See docs/internals/releasing.md.
#
#   checks, advisories ───────────────┐             ┌─ registry ─┐
#   packages ─▶ build (x86-64, Arm) ──┴─▶ checksums ┼─ pypi ─────┼─▶ release
#                                                   └─ npm ──────┘
#
# Of the runner's own programs, the jobs use only the base system, Docker, gh, jq, pipx and rustup.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash # with pipefail

env:
  SOURCE: ${{ github.server_url }}/${{ github.repository }}

jobs:
  checks:
    uses: ./.github/workflows/checks.yaml

  advisories:
    uses: ./.github/workflows/advisories.yaml

  packages:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.names.outputs.version }}
      image: ${{ steps.names.outputs.image }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
      - uses: ./.github/actions/conda
        with:
          packages: python=3.15 pip kubernetes-helm=4.2
      - name: Check the version
        id: names
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
        run: |
          version=$(deploy/release/version ${TAG:+"$TAG"})
          echo "version=$version" >> "$GITHUB_OUTPUT"
          echo "image=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_OUTPUT"
      - name: Package the chart and the libraries
        env:
          IMAGE: ${{ steps.names.outputs.image }}
        run: deploy/release/packages dist "$IMAGE" "$SOURCE"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-packages
          path: dist

  build:
    needs: packages
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: x86_64 }
          - { runner: ubuntu-24.04-arm, arch: aarch64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      ARCH: ${{ matrix.arch }}
      IMAGE: ${{ needs.packages.outputs.image }}
      VERSION: ${{ needs.packages.outputs.version }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/conda
        with:
          packages: python=3.15 kubernetes-helm=4.2 kubernetes-client=1.34
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: "1.27"
          cache: false
      # Its Kubernetes may be at most one minor version away from kubectl.
      - run: go install sigs.k8s.io/kind@v0.31.0
      - name: Build the image and the program
        run: |
          docker build --file deploy/Dockerfile --tag "$IMAGE:$VERSION" --provenance=false \
            --build-arg REVISION="$GITHUB_SHA" --build-arg SOURCE="$SOURCE" .
          docker save --output "image-$ARCH.tar" "$IMAGE:$VERSION"
          # This uses the layers of the image.
          name=sluice-$VERSION-linux-$ARCH
          docker build --file deploy/Dockerfile --target program --output "$name" .
          cp LICENSE README.md CHANGELOG.md deploy/sluice.service "$name"
          tar --create --gzip --owner 0 --group 0 --file "$name.tar.gz" "$name"
      - name: Run the program on RHEL 9 and Ubuntu 22.04
        run: |
          for system in redhat/ubi9 ubuntu:22.04; do
            docker pull --quiet "$system"
            deploy/release/smoke docker run --rm --network host \
              --volume "$PWD/sluice-$VERSION-linux-$ARCH:/release:ro" "$system" /release/sluice
          done
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist-packages
          path: dist
      - name: Install the chart on kind, delete a pod, and upgrade
        run: tests/checks/check-kind "$IMAGE:$VERSION" "dist/sluice-$VERSION.tgz"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-${{ matrix.arch }}
          path: sluice-*.tar.gz
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: image-${{ matrix.arch }}
          path: image-*.tar

  # The jobs from here on publish. Each is separate, so that one that fails can be run again.
  checksums:
    if: github.ref_type == 'tag'
    needs: [checks, advisories, build]
    runs-on: ubuntu-24.04
    permissions:
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - run: (cd dist && sha256sum -- *) > SHA256SUMS
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-checksums: SHA256SUMS
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: checksums
          path: SHA256SUMS

  registry:
    needs: [packages, checksums]
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
      id-token: write
      attestations: write
      artifact-metadata: write
    env:
      IMAGE: ${{ needs.packages.outputs.image }}
      VERSION: ${{ needs.packages.outputs.version }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/conda
        with:
          packages: kubernetes-helm=4.2
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: "{image-*,dist-packages}"
          merge-multiple: true
      - name: Push the image and the chart
        id: push
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login "${IMAGE%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          for arch in x86_64 aarch64; do
            docker load --input "image-$arch.tar"
            docker tag "$IMAGE:$VERSION" "$IMAGE:$VERSION-$arch"
            docker push "$IMAGE:$VERSION-$arch"
          done
          docker buildx imagetools create --tag "$IMAGE:$VERSION" --tag "$IMAGE:latest" \
            "$IMAGE:$VERSION-x86_64" "$IMAGE:$VERSION-aarch64"
          image=$(docker buildx imagetools inspect "$IMAGE:$VERSION" --format '{{json .Manifest}}' | jq -r .digest)
          echo "image=$image" >> "$GITHUB_OUTPUT"
          # Helm uses the login of Docker.
          helm push "sluice-$VERSION.tgz" "oci://$IMAGE/charts" 2>&1 | tee pushed
          echo "chart=$(sed -n 's/^Digest: //p' pushed)" >> "$GITHUB_OUTPUT"
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-name: ${{ env.IMAGE }}
          subject-digest: ${{ steps.push.outputs.image }}
          push-to-registry: true
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-name: ${{ env.IMAGE }}/charts/sluice
          subject-digest: ${{ steps.push.outputs.chart }}

  pypi:
    needs: checksums
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write # twine logs in with it, as a trusted publisher
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist-packages
      - run: pipx run twine==7.0.0 upload --non-interactive ./*.whl

  npm:
    needs: checksums
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write # for the provenance, and to log in as a trusted publisher
    steps:
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist-packages
      - name: Publish
        env:
          # Only for the first release: a trusted publisher cannot create a package.
          TOKEN: ${{ secrets.NPM_TOKEN }}
        run: |
          registry=$(npm config get registry)
          [[ -z $TOKEN ]] || npm config set "${registry#https:}:_authToken" "$TOKEN"
          npm publish --provenance --access public ./sluice-client-*.tgz

  release:
    needs: [packages, registry, pypi, npm]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: "{dist-*,checksums}"
          merge-multiple: true
          path: dist
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          VERSION: ${{ needs.packages.outputs.version }}
        run: |
          deploy/release/notes "$VERSION" > notes.md
          gh release create "v$VERSION" --verify-tag --title "Sluice $VERSION" --notes-file notes.md dist/*

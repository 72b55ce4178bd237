# Package of the Proxmox VE storage plugin (`make packages`).
name: cairn-proxmox
arch: all
version: ${VERSION}
section: admin
priority: optional
maintainer: cairn <https://github.com/cairnstore/cairn>
vendor: cairn
homepage: https://github.com/cairnstore/cairn
license: Apache-2.0
description: |
  Proxmox VE storage plugin for cairn
  Provides VM and container disks, snapshots, linked clones and live migration
  on a cairn cluster whose hosts are the Proxmox nodes.
depends: ["cairn (>= ${DEB_VERSION})", libpve-storage-perl]

# The modes are explicit, because those of a checkout depend on the umask.
contents:
  - src: cmd/proxmox/perl5/Cairn/Proxmox/*.pm
    dst: /usr/share/perl5/Cairn/Proxmox/
    file_info: {mode: 0644}
  - src: cmd/proxmox/perl5/PVE/Storage/Custom/*.pm
    dst: /usr/share/perl5/PVE/Storage/Custom/
    file_info: {mode: 0644}
  - src: docs/how-to/proxmox.md
    dst: /usr/share/doc/cairn-proxmox/proxmox.md
    file_info: {mode: 0644}
  - src: LICENSE
    dst: /usr/share/doc/cairn-proxmox/copyright
    file_info: {mode: 0644}

# The trigger makes Proxmox restart its daemons, so that they load the plugin.
deb:
  compression: zstd
  triggers:
    activate_noawait: [pve-api-updates]

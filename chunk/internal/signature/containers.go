package signature

// The contents of these containers cannot be inspected, so each claims the whole disk.

func luks(d *disk) uint64 { return d.wholeIf(0, "LUKS\xba\xbe") }

func bitLocker(d *disk) uint64 { return d.wholeIf(3, "-FVE-FS-") }

// raid finds the superblock of version 1.2, which is mdadm's default.
func raid(d *disk) uint64 { return d.wholeIf(4096, "\xfc\x4e\x2b\xa9") }

func (d *disk) wholeIf(off uint64, magic string) uint64 {
	if at := off % sector; has(d.read(off-at, sector), int(at), magic) {
		return d.size
	}
	return 0
}

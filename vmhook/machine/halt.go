package machine

// MarkHalted records that the machine is being stopped because its host shuts down. Rebooted then
// reports it even if the kernel keeps running, as in a soft reboot.
func (m *Machine) MarkHalted() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rec.Halted = true
	return m.rec.save(m.files)
}

// Halted reports whether MarkHalted was called.
func (m *Machine) Halted() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rec.Halted
}

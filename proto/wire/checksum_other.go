//go:build !amd64 || purego

package wire

func blockSum(data []byte, id *identity) uint32 { return portableBlockSum(data, id) }

// This file declares the parts of the commands' JSON output that the end-to-end tests decode.

package volume_test

type diffView struct {
	Volume    string      `json:"volume"`
	From      string      `json:"from"`
	To        string      `json:"to"`
	FromBytes uint64      `json:"fromSizeBytes"`
	ToBytes   uint64      `json:"toSizeBytes"`
	Changed   uint64      `json:"changedBytes"`
	Ranges    []rangeView `json:"ranges"`
}

type rangeView struct {
	Offset uint64 `json:"offset"`
	Length uint64 `json:"length"`
	Zero   bool   `json:"zero"`
}

type hereView struct {
	Name    string   `json:"name"`
	Cluster string   `json:"cluster"`
	Meta    []string `json:"meta"`
	NBD     string   `json:"nbd"`
}

package image

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"math/big"
	"strings"
	"testing"
)

const (
	// zerosBlock is what bzip2 writes for each 45,899,235 zeros.
	zerosBlock  = "1AY&SY\x0e\x09\xe2\xdf\x01\x5f\x8e\x40\x00\xc0\x00\x00\x08\x20\x00\x30\x80\x4d\x46\x42\xa0\x25\xa9\x0a\x80\x97"
	zerosStream = "BZh9" + zerosBlock + "\x17\x72\x45\x38\x50\x90\x0e\x09\xe2\xdf"
	// parallelZeros is what pbzip2 writes for each 900,000 zeros.
	parallelZeros = "BZh91AY&SY\x63\xe3\xec\xa2\x00\x06\xe4\xc1\x00\xc0\x00\x02\x00\x00\x08\x20\x00\x30\xcc\x09\xaa\x69\x94\xa1\x36\xa9\x28\x4f\x17\x72\x45\x38\x50\x90\x63\xe3\xec\xa2"
)

func TestBzip2BombIsRefusedBeforeItIsUnpacked(t *testing.T) {
	f, repeat := newFolder(t), strings.Repeat
	for name, c := range map[string]struct {
		content string
		bomb    bool
	}{
		"1 TiB of zeros":            {"BZh9" + repeat(zerosBlock, 24_000), true},
		"70 GiB in many streams":    {repeat(zerosStream, 1640), true},
		"zeros after other blocks":  {repeat(smallBzip2, 5000) + repeat(zerosStream, 24_000), true},
		"a blank disk of 64 GiB":    {repeat(zerosStream, 1497), false},
		"1 TiB from pbzip2":         {repeat(parallelZeros, 1_200_000), false},
		"one large block in many":   {repeat(parallelZeros, 1<<16-1) + zerosStream + parallelZeros, false},
		"1 TiB with 27 MiB of data": {repeat(zerosStream, 24_000) + repeat(string(disk[:70_000]), 400), false}, // the forecast does not decode them
	} {
		f.write("d.raw.bz2", []byte(c.content))
		ctx, cancel := context.WithCancel(t.Context())
		_, err := Open(ctx, Source{Path: f.at("d.raw.bz2"), Say: t.Logf, Busy: func(int64) { cancel() }})
		if cancel(); err == nil || errors.Is(err, context.Canceled) == c.bomb || strings.Contains(err.Error(), "expands to more than 64 GiB") != c.bomb {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestBzip2BlocksStartAtAnyBit(t *testing.T) {
	for shift := range uint(8) {
		file := new(big.Int).SetBytes([]byte(strings.Repeat(smallBzip2, 101)))
		b := file.Lsh(file, shift).Bytes()
		count, samples, err := bzip2Blocks(bufio.NewReader(bytes.NewReader(b)))
		if err != nil || count != 100 || len(samples) != 6 || samples[5].from-samples[4].from != int64(16*8*len(smallBzip2)) {
			t.Fatalf("shifted by %d: %d blocks, %v, %v", shift, count, samples, err)
		}
		if n, err := bzip2Output(bytes.NewReader(b), samples[0]); n != 8+1<<16 {
			t.Errorf("shifted by %d: %d bytes, %v", shift, n, err)
		}
	}
}

package main

import (
	"os"
	"strconv"
	"strings"
)

// wrong is by how many seconds this process's calendar is off; right is the kernel's clock_gettime.
var wrong, right int64

// goWrong has the runtime ask clock for the time.
func goWrong()
func clock()

// Processes whose command line has a word of CAIRN_TEST_CLOCKS are so many seconds off, as in
// "/meta-1/ -31536000".
func init() {
	for words := strings.Fields(os.Getenv("CAIRN_TEST_CLOCKS")); len(words) > 1; words = words[2:] {
		if strings.Contains(strings.Join(os.Args, " "), words[0]) {
			wrong, _ = strconv.ParseInt(words[1], 10, 64) // the test sees a clock that is right
			goWrong()
			return
		}
	}
}

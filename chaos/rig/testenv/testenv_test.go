package testenv

import "testing"

func TestRounds(t *testing.T) {
	for value, want := range map[string]int{"": 3, "many": 100, "7": 7} {
		t.Setenv("CAIRN_TEST_ROUNDS", value)
		if got := Rounds(t, 3, 100); got != want {
			t.Errorf("with %q: %d rounds, want %d", value, got, want)
		}
	}
}

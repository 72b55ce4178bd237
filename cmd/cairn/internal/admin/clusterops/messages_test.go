package clusterops

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestWeightsOfThePlacementPolicy(t *testing.T) {
	for want, weights := range map[string]map[string]float64{"equal": nil, "blue=0.5,red=2": {"red": 2, "blue": 0.5}} {
		rows := ViewPolicy(&pb.Placement{Weights: weights}).Rows()
		if !slices.ContainsFunc(rows, func(row []string) bool { return slices.Equal(row, []string{"weights", want}) }) {
			t.Errorf("want the weights %s in %v", want, rows)
		}
	}
}

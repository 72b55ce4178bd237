// Package csisuite runs the official CSI sanity suite. Only tests import it.
package csisuite

import (
	"testing"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// Run runs the suite against the node and controller services at two gRPC targets. cfg must name
// no address.
//
// It replaces sanity.Test, which waits for its new connection to change state. If the connection is
// ready before that wait begins, the first test case fails after a minute.
func Run(t *testing.T, cfg sanity.TestConfig, node, controller string) {
	t.Helper()
	suite := sanity.GinkgoTest(&cfg)
	suite.Conn, suite.ControllerConn = Dial(t, node), Dial(t, controller)
	gomega.RegisterFailHandler(ginkgo.Fail)
	ginkgo.RunSpecs(t, "CSI sanity")
}

// Dial returns a connection to a CSI service, which is closed when the test ends. Calls wait until
// the service listens.
func Dial(t *testing.T, target string) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(target, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
	})
	return conn
}

package kube

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// program returns the path of a program of Kubernetes, of etcd or of Helm.
func (r rig) program(name string) string {
	return filepath.Join(os.Getenv(programsEnv), "bin", name)
}

// startControlPlane starts etcd, the API server, the controller manager and the scheduler. Each
// client has the identity that it has in a cluster made by kubeadm.
func (r rig) startControlPlane() {
	type user struct{ file, name, group, token string }
	users := []user{
		{"admin.conf", "admin", "system:masters", rand.Text()},
		{"controller-manager.conf", "system:kube-controller-manager", "system:authenticated", rand.Text()},
		{"scheduler.conf", "system:kube-scheduler", "system:authenticated", rand.Text()},
	}
	for _, n := range nodes {
		users = append(users, user{n.name + "/etc/kubernetes/kubeconfig", "system:node:" + n.name, "system:nodes", rand.Text()})
	}
	var tokens strings.Builder
	for _, u := range users {
		fmt.Fprintf(&tokens, "%s,%s,%[2]s,%s\n", u.token, u.name, u.group)
	}
	key := r.serviceAccountKey()

	// There is no kube-proxy, so the API server listens on its service's address too.
	r.run("ip", "addr", "add", apiService+"/32", "dev", "lo")
	r.start("etcd", r.program("etcd"), "--data-dir", r.path("etcd"))
	r.start("kube-apiserver", r.program("kube-apiserver"), "--etcd-servers=http://127.0.0.1:2379", "--cert-dir="+r.path("pki"),
		"--advertise-address="+gateway, "--bind-address=0.0.0.0", "--secure-port=443", "--service-cluster-ip-range="+apiService+"/24",
		"--authorization-mode=Node,RBAC", "--enable-admission-plugins=NodeRestriction", "--allow-privileged",
		"--token-auth-file="+r.write("pki/tokens.csv", tokens.String()), "--kubelet-preferred-address-types=InternalIP",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file="+key, "--service-account-signing-key-file="+key)

	ca := r.path("pki", "apiserver.crt") // self-signed
	r.await("the API server is ready", func() error {
		cert, err := os.ReadFile(ca)
		if err != nil {
			return err
		}
		for _, u := range users {
			r.write(u.file, fmt.Sprintf(kubeconfig, gateway, base64.StdEncoding.EncodeToString(cert), u.token))
		}
		_, err = r.try("", r.program("kubectl"), "get", "--raw=/readyz")
		return err
	})
	r.start("kube-controller-manager", r.program("kube-controller-manager"), "--kubeconfig="+r.path("controller-manager.conf"),
		"--leader-elect=false", "--secure-port=0", "--use-service-account-credentials", "--service-account-private-key-file="+key,
		"--root-ca-file="+ca, "--flex-volume-plugin-dir="+r.path("flex"), "--node-monitor-grace-period=20s", "--node-monitor-period=2s")
	r.start("kube-scheduler", r.program("kube-scheduler"), "--kubeconfig="+r.path("scheduler.conf"), "--leader-elect=false", "--secure-port=0")
}

const kubeconfig = `apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://%s", certificate-authority-data: %s}}]
users: [{name: test, user: {token: %s}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
`

// serviceAccountKey creates the key that signs the pods' tokens, and returns its path.
func (r rig) serviceAccountKey() string {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	r.check(err)
	der, err := x509.MarshalECPrivateKey(key)
	r.check(err)
	return r.write("pki/service-accounts.key", string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der})))
}

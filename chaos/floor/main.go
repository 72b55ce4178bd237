// Command floor is the baseline of `cairn bench`: an NBD server that does only the work that three
// replicas need for each byte.
//
//	cairn-floor SOCKET FILE
//
// It checksums each write, encrypts it for each of two replica processes, sends it to them over TCP,
// and replies once it is in all three logs. A flush syncs all three. The disk is as large as FILE.
// The logs are FILE.0 to FILE.2, and FILE.pids lists the replica processes.
//
// It must never hold real data. It serves one client at a time, in whole blocks. It recovers nothing,
// its key is no secret, and its logs wrap around over live data.
package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
)

// replicaEnv makes the process a replica, and names its log. Descriptor 3 connects it to the gateway.
const replicaEnv = "CAIRN_FLOOR_REPLICA"

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: cairn-floor SOCKET FILE\nThis is a benchmark's baseline, and loses data. Run it with `make bench`.")
		os.Exit(2)
	}
	socket, file := os.Args[1], os.Args[2]
	size := must(os.Stat(file)).Size()
	if log := os.Getenv(replicaEnv); log != "" {
		serveReplica(newLink(must(net.FileConn(os.NewFile(3, "gateway")))), openLog(log, size))
		return
	}

	g := &gateway{size: uint64(size)}
	var pids []byte
	for i := range g.replicas {
		link, pid := startReplica(fmt.Sprint(file, ".", i+1))
		g.replicas[i], pids = &replica{link: link}, fmt.Appendln(pids, pid)
	}
	check(os.WriteFile(file+".pids", pids, 0o600))
	g.log = openLog(file+".0", size)
	for _, r := range g.replicas {
		r.receive() // the first acknowledgement says that its log is ready
	}
	clients := must(net.ListenUnix("unix", &net.UnixAddr{Name: socket}))
	for {
		g.serve(must(clients.AcceptUnix()))
	}
}

// startReplica starts a replica process, which exits when this one does.
func startReplica(log string) (_ *link, pid int) {
	listener := must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	near := must(net.Dial("tcp", listener.Addr().String()))
	far := must(listener.AcceptTCP())
	inherited := must(far.File())
	cmd := exec.Command(must(os.Executable()), os.Args[1:]...)
	cmd.Env, cmd.ExtraFiles, cmd.Stderr = append(os.Environ(), replicaEnv+"="+log), []*os.File{inherited}, os.Stderr
	check(cmd.Start())
	check(inherited.Close())
	check(far.Close())
	check(listener.Close())
	return newLink(near), cmd.Process.Pid
}

// check exits on an error: after any failure the measurement is worthless.
func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "cairn-floor:", err)
		os.Exit(1)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// Command floor is the baseline of `cairn bench`: an NBD server that does only the work that three
// replicas need for each byte.
//
//	cairn-floor SOCKET FILE [NAMESPACE ADDRESS DEVICE DEVICE DEVICE]
//
// It checksums each write, encrypts it for each of two replica processes, sends it to them over TCP,
// and replies once it is in all three logs. A flush syncs all three. The disk is as large as FILE.
// The logs are FILE.0 to FILE.2, and FILE.pids lists the replica processes.
//
// With the further arguments, the logs overwrite three block devices, and reads bypass the page cache.
// The replicas are then reached at an IP address in the network namespace whose path is NAMESPACE.
//
// It must never hold real data. It serves one client at a time, in whole blocks. It recovers nothing,
// its key is no secret, and its logs wrap around over live data.
package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"

	"golang.org/x/sys/unix"
)

// replicaEnv makes the process a replica, and names its log. Descriptor 3 connects it to the gateway.
const replicaEnv = "CAIRN_FLOOR_REPLICA"

func main() {
	onDevices := len(os.Args) == 8
	if len(os.Args) != 3 && !onDevices {
		fmt.Fprintln(os.Stderr, "usage: cairn-floor SOCKET FILE [NAMESPACE ADDRESS DEVICE DEVICE DEVICE]\nThis is a benchmark's baseline, and loses data. Run it with `make bench`.")
		os.Exit(2)
	}
	socket, file := os.Args[1], os.Args[2]
	size := must(os.Stat(file)).Size()
	if log := os.Getenv(replicaEnv); log != "" {
		serveReplica(newLink(must(net.FileConn(os.NewFile(3, "gateway")))), openLog(log, size, onDevices))
		return
	}

	namespace, address, logs := "", "127.0.0.1", []string{file + ".0", file + ".1", file + ".2"}
	if onDevices {
		namespace, address, logs = os.Args[3], os.Args[4], os.Args[5:]
	}
	g := &gateway{size: uint64(size)}
	var pids []byte
	for i := range g.replicas {
		link, pid := startReplica(listenIn(namespace, address), logs[i+1])
		g.replicas[i], pids = &replica{link: link}, fmt.Appendln(pids, pid)
	}
	check(os.WriteFile(file+".pids", pids, 0o600))
	if g.log = openLog(logs[0], size, onDevices); onDevices {
		g.direct = newDirectReader(g.log)
	}
	for _, r := range g.replicas {
		r.receive() // the first acknowledgement says that its log is ready
	}
	clients := must(net.ListenUnix("unix", &net.UnixAddr{Name: socket}))
	for {
		g.serve(must(clients.AcceptUnix()))
	}
}

// listenIn listens in a network namespace, or in this process's if the path is empty.
func listenIn(namespace, address string) *net.TCPListener {
	listener := make(chan *net.TCPListener)
	go func() {
		if namespace != "" {
			runtime.LockOSThread() // never unlocked, so that the thread is not reused
			f := must(os.Open(namespace))
			check(unix.Setns(int(f.Fd()), unix.CLONE_NEWNET))
			check(f.Close())
		}
		listener <- must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(address)}))
	}()
	return <-listener
}

// startReplica starts a replica process, which exits when this one does.
func startReplica(listener *net.TCPListener, log string) (_ *link, pid int) {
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

//go:build linux

package launcher

import (
	"net"
	"os"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// addHost connects another network namespace to the simulated guest. It acts as a hostile host: it has a route to the bridges and an
// address in a bridge's subnet. The guest gets a route to that address, as it could through DHCP.
const addHost = `ip netns add host
	ip link add uplink type veth peer name guest netns host
	echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter
	ip address add 192.0.2.2/24 dev uplink
	ip link set uplink up
	ip route add default via 192.0.2.1
	ip route add 172.17.0.99 via 192.0.2.1
	for address in 192.0.2.1/24 169.254.7.7/32 172.17.0.99/32; do ip -n host address add $address dev guest; done
	ip -n host link set guest up
	ip -n host route add 172.17.0.0/16 via 192.0.2.2`

// listenIn opens a UDP socket in a network namespace.
func listenIn(t *testing.T, namespace *os.File, address string) net.PacketConn {
	var conn net.PacketConn
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			result <- err
			return
		}
		var err error
		conn, err = net.ListenPacket("udp4", address)
		result <- err
	}()
	must(t, <-result)
	return conn
}

// flow is a path through the network. It is tested with a single datagram, which also detects a leak in only one direction.
type flow struct {
	name            string
	from, to        string // namespaces
	source, address string
	allowed         bool
}

func (f flow) checkDelivery(t *testing.T, namespaces map[string]*os.File, want bool) {
	destination, err := net.ResolveUDPAddr("udp4", f.address)
	must(t, err)
	receiver := listenIn(t, namespaces[f.to], (&net.UDPAddr{Port: destination.Port}).String())
	defer receiver.Close()
	sender := listenIn(t, namespaces[f.from], f.source+":0")
	defer sender.Close()
	_, sendErr := sender.WriteTo([]byte{1}, destination)
	timeout := 200 * time.Millisecond
	if want {
		timeout = testTimeout
	}
	must(t, receiver.SetReadDeadline(time.Now().Add(timeout)))
	_, _, err = receiver.ReadFrom(make([]byte, 1))
	if arrived := err == nil; arrived != want {
		t.Errorf("%s: arrived is %t, want %t (sending: %v)", f.name, arrived, want, sendErr)
	}
}

var flows = []flow{
	{"a published port", "host", "web", "", "192.0.2.2:5000", true},
	{"a service of the guest, from outside", "host", "guest", "", "192.0.2.2:7", true},
	{"a shared network", "web", "db", "", "172.17.1.3:7", true},
	{"outgoing traffic", "web", "host", "", "192.0.2.1:7", true},
	{"a published port, from its own container", "web", "web", "", "192.0.2.2:5000", true},
	{"a published port, from another network", "other", "web", "", "192.0.2.2:5000", true},
	{"a published port, at host-gateway", "other", "web", "", "172.17.2.1:5000", true},
	{"the number of a published port, on another machine", "other", "host", "", "192.0.2.1:5000", true},
	{"a container, from the guest", "guest", "db", "", "172.17.1.3:7", true},
	{"a route to the bridge", "host", "web", "", "172.17.0.2:7", false},
	{"a route to the internal bridge", "host", "db", "", "172.17.1.3:7", false},
	{"the bridge's address, from outside", "host", "guest", "", "172.17.0.1:53", false},
	{"a forged source", "host", "guest", "172.17.0.99", "192.0.2.2:7", false},
	{"a route from DHCP", "guest", "host", "", "172.17.0.99:7", false},
	{"a route from DHCP, forwarded", "other", "host", "", "172.17.0.99:7", false},
	{"another bridge", "other", "web", "", "172.17.0.2:7", false},
	{"a link-local address", "web", "host", "", "169.254.7.7:7", false},
	{"the guest, on the bridge", "web", "guest", "", "172.17.0.1:7", false},
	{"the guest, on its own address", "web", "guest", "", "192.0.2.2:7", false},
	{"outgoing traffic of an internal network", "db", "host", "", "192.0.2.1:7", false},
	{"the guest, on an internal bridge", "db", "guest", "", "172.17.1.1:53", false},
}

func TestNetworkIsolation(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	installApplication(t, &container.Application{
		Networks: []container.Network{{Name: "front"}, {Name: "back", Internal: true}, {Name: "apart"}},
		Services: []container.Service{
			{
				Name: "web", User: "app", Args: shellArgs("wget -qO /data/page http://store/row; httpd -h /data" + idle),
				Networks: []container.Attachment{{Network: "back"}, {Network: "front"}},
				Ports: []container.Port{
					{Protocol: "tcp", Published: 8080, Target: 80},
					{Protocol: "udp", Published: 5000, Target: 5000},
					{Protocol: "udp", Published: 5001, Target: 5001, DevOnly: true},
				},
			},
			{Name: "db", Args: shellArgs("httpd -h /data" + idle), Networks: []container.Attachment{{Network: "back", Aliases: []string{"store"}}}},
			{Name: "other", Args: shellArgs(idle), Networks: []container.Attachment{{Network: "apart"}}},
		},
	}, nil)
	runShell(t, addHost)
	startService(t, "db").expectOutput("ready").stopService() // so that the next start is a restart
	files := map[string]string{"guest": "/proc/self/ns/net", "host": "/run/netns/host"}
	for _, name := range []string{"db", "web", "other"} {
		startService(t, name).expectOutput("ready", "started")
		files[name] = "/proc/" + pidOf(t, name) + "/ns/net"
	}
	namespaces := map[string]*os.File{}
	for name, file := range files {
		namespace, err := os.Open(file)
		must(t, err)
		defer namespace.Close()
		namespaces[name] = namespace
	}
	runShell(t, `nsenter --net="$1" ip route add default via 172.17.1.1`, files["db"]) // the firewall must not rely on a missing route

	if page := runShell(t, "ip netns exec host busybox wget -Y off -qO- http://192.0.2.2:8080/page"); page != "seed" {
		t.Errorf("the published port answers the host with %q, want seed", page)
	}
	flow{name: "another service's loopback", from: "web", to: "db", address: "127.0.0.1:7"}.checkDelivery(t, namespaces, false)
	for _, name := range []string{"web", "other"} {
		page := runShell(t, `nsenter --net="$1" timeout 20 busybox wget -Y off -qO- http://192.0.2.2:8080/page`, files[name])
		if page != "seed" {
			t.Errorf("the published port answers %s with %q, want seed", name, page)
		}
	}
	flow{name: "a published port, from an internal network", from: "db", to: "web", address: "192.0.2.2:5000"}.checkDelivery(t, namespaces, false)
	flow{name: "a development port", from: "host", to: "web", address: "192.0.2.2:5001"}.checkDelivery(t, namespaces, false)
	for _, f := range flows {
		f.checkDelivery(t, namespaces, f.allowed)
	}
	// DHCP can give the guest a container's address. Packets for that container must not go to the one that publishes their port.
	runShell(t, "ip address add 172.17.2.9/32 dev uplink")
	flow{name: "a container's address that the guest has too", from: "other", to: "web", address: "172.17.2.9:5000"}.checkDelivery(t, namespaces, false)
	// Without the rules every refused packet arrives, so it is the firewall that stopped it.
	runShell(t, "nft delete table inet claviger")
	for _, f := range flows {
		if !f.allowed {
			f.checkDelivery(t, namespaces, true)
		}
	}
}

//go:build linux

package launcher

import (
	"fmt"
	"net"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/claviger/claviger/cmd/internal/container"
)

// outsideZone returns the records of the host's name server. Some of them collide with the names of services.
func outsideZone() zone {
	z := zone{}
	for _, name := range []string{"outside.example", "both.example", "db", "apart"} {
		z.add(name, dnsmessage.TypeA, &dnsmessage.AResource{A: [4]byte{192, 0, 2, 9}})
		z.add(name, dnsmessage.TypeTXT, &dnsmessage.TXTResource{TXT: []string{"public"}})
	}
	return z
}

func serveDNS(t *testing.T, r *resolver, network, address string) string {
	if network == "udp" {
		socket, err := net.ListenPacket(network, address)
		must(t, err)
		t.Cleanup(func() { socket.Close() })
		go r.serveUDP(socket)
		return socket.LocalAddr().String()
	}
	listener, err := net.Listen(network, address)
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	go serveConnections(listener, maxDNSClients, r.serveConnection)
	return listener.Addr().String()
}

func packQuery(t *testing.T, kind dnsmessage.Type, names ...string) []byte {
	var message dnsmessage.Message
	for _, name := range names {
		message.Questions = append(message.Questions, dnsmessage.Question{Name: dnsmessage.MustNewName(name), Type: kind, Class: dnsmessage.ClassINET})
	}
	query, err := message.Pack()
	must(t, err)
	return query
}

func describeResponse(t *testing.T, response []byte) string {
	var message dnsmessage.Message
	must(t, message.Unpack(response))
	if message.Truncated {
		return "truncated"
	}
	text := message.RCode.String()
	for _, record := range message.Answers {
		switch body := record.Body.(type) {
		case *dnsmessage.AResource:
			text += fmt.Sprint(" ", net.IP(body.A[:]))
		case *dnsmessage.TXTResource:
			text += " " + body.TXT[0]
		case *dnsmessage.PTRResource:
			text += " " + body.PTR.String()
		}
	}
	return text
}

func TestResolverForwardsNoServiceName(t *testing.T) {
	shared := []container.Attachment{{Network: "default", Aliases: []string{"Both.example"}}}
	app := &container.Application{
		Networks: []container.Network{{Name: "default"}},
		Services: []container.Service{{Name: "web", Networks: shared}, {Name: "db", Networks: shared}, {Name: "apart"}},
	}
	names, err := newZone(app, &app.Services[0])
	must(t, err)
	for _, network := range []string{"udp", "tcp"} {
		upstream := serveDNS(t, &resolver{zone: outsideZone()}, network, "127.0.0.1:0")
		conn, err := net.Dial(network, serveDNS(t, &resolver{zone: names, upstream: upstream}, network, "127.0.0.1:0"))
		must(t, err)
		defer conn.Close()
		for _, c := range []struct {
			name string
			kind dnsmessage.Type
			want string
		}{
			{"dB.", dnsmessage.TypeA, "RCodeSuccess 172.17.0.3"},
			{"db.", dnsmessage.TypeAAAA, "RCodeSuccess"},
			{"both.example.", dnsmessage.TypeA, "RCodeSuccess 172.17.0.2 172.17.0.3"},
			{"both.example.", dnsmessage.TypeALL, "RCodeSuccess 172.17.0.2 172.17.0.3"},
			{"both.example.", dnsmessage.TypeTXT, "RCodeSuccess public"},
			{"db.", dnsmessage.TypeTXT, "RCodeSuccess"},
			{"3.0.17.172.in-addr.arpa.", dnsmessage.TypePTR, "RCodeSuccess db."},
			{"apart.", dnsmessage.TypeA, "RCodeNameError"},
			{"outside.example.", dnsmessage.TypeA, "RCodeSuccess 192.0.2.9"},
		} {
			must(t, writeDNS(conn, packQuery(t, c.kind, c.name)))
			response, err := readDNS(conn)
			must(t, err)
			if got := describeResponse(t, response); got != c.want {
				t.Errorf("%s %s over %s: got %q, want %q", c.kind, c.name, network, got, c.want)
			}
		}
	}
}

func TestNamesWithTheirNetwork(t *testing.T) {
	app := &container.Application{
		Networks: []container.Network{{Name: "my_front"}, {Name: "back", DockerName: "shared"}, {Name: "other"}},
		Services: []container.Service{
			{Name: "web", Networks: []container.Attachment{{Network: "my_front"}, {Network: "back"}}},
			{Name: "db", Networks: []container.Attachment{{Network: "back", Aliases: []string{"rows"}}}},
			{Name: "apart", Networks: []container.Attachment{{Network: "other", Aliases: []string{"cache", "www.example"}}}},
		},
	}
	names, err := newZone(app, &app.Services[0])
	must(t, err)
	const forwarded = "RCodeServerFailure"
	for name, want := range map[string]string{
		"web.my_shop_my_front.": "RCodeSuccess 172.17.0.2",
		"web.shared.":           "RCodeSuccess 172.17.1.2",
		"Rows.Shared.":          "RCodeSuccess 172.17.1.3",
		"apart.shop_other.":     "RCodeNameError",
		"cache.":                "RCodeNameError",
		"www.example.":          forwarded,
		"apart.other.":          forwarded,
		".":                     forwarded,
	} {
		response, _ := names.answer(packQuery(t, dnsmessage.TypeA, name), maxUDPAnswer)
		if got := describeResponse(t, response); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestMalformedQueriesAreDropped(t *testing.T) {
	twoQuestions := packQuery(t, dnsmessage.TypeA, "other.example.", "db.")
	for size := range len(twoQuestions) + 1 {
		response, isForeign := outsideZone().answer(twoQuestions[:size], maxUDPAnswer)
		if response != nil || isForeign {
			t.Errorf("%d bytes of a query with two questions: response %x, forwarded %t, want neither", size, response, isForeign)
		}
	}
}

func TestLongAnswerIsTruncated(t *testing.T) {
	names := zone{}
	for i := range byte(100) {
		names.add("pool", dnsmessage.TypeA, &dnsmessage.AResource{A: [4]byte{172, 17, 0, i}})
	}
	response, _ := names.answer(packQuery(t, dnsmessage.TypeA, "pool."), maxUDPAnswer)
	if got := describeResponse(t, response); got != "truncated" {
		t.Errorf("100 addresses over UDP: got %q, want a truncated answer", got)
	}
}

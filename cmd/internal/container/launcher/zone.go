//go:build linux

package launcher

import (
	"cmp"
	"fmt"
	"strings"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/claviger/claviger/cmd/internal/container"
)

const (
	recordTTL  = 600                  // seconds, as with Docker
	typeCAA    = dnsmessage.Type(257) // RFC 8659
	anyProject = "*"                  // stands for the name of the Compose project in a zone
)

// zone has the DNS records that one service sees, by their fully qualified names in lower case. Queries for their addresses never
// leave the guest, because the host would choose the answer. A name without records does not exist for this service.
type zone map[string][]dnsmessage.Resource

func newZone(app *container.Application, s *container.Service) (zone, error) {
	z := zone{}
	for _, other := range app.Services {
		z[qualify(other.Name)] = nil
	}
	for _, peer := range app.AllPeers() {
		for _, name := range peer.Names {
			z[qualify(name+"."+domainOf(peer.Network))] = nil
			if !strings.Contains(name, ".") { // an alias with a dot may also be a public name, which other networks need
				z[qualify(name)] = nil
			}
		}
	}
	for _, peer := range app.Peers(s) {
		ip := peer.Address.As4()
		for _, name := range peer.Names {
			z.add(name, dnsmessage.TypeA, &dnsmessage.AResource{A: ip})
			z.add(name+"."+domainOf(peer.Network), dnsmessage.TypeA, &dnsmessage.AResource{A: ip})
		}
		target, err := dnsmessage.NewName(qualify(peer.Names[0]))
		if err != nil {
			return nil, err
		}
		z.add(fmt.Sprintf("%d.%d.%d.%d.in-addr.arpa", ip[3], ip[2], ip[1], ip[0]), dnsmessage.TypePTR, &dnsmessage.PTRResource{PTR: target})
	}
	return z, nil
}

// domainOf returns what may follow a name on a network, as in db.shop_default.
func domainOf(network container.Network) string {
	return cmp.Or(network.DockerName, anyProject+"_"+network.Name)
}

// findRecords looks up a name, whose last label may be PROJECT_NETWORK. No public top-level domain has an underscore.
func (z zone) findRecords(name string) (records []dnsmessage.Resource, known bool) {
	name = qualify(name)
	records, known = z[name]
	lastLabel := strings.LastIndex(strings.TrimSuffix(name, "."), ".") + 1
	for i := lastLabel; i < len(name) && !known; i++ {
		if name[i] == '_' {
			records, known = z[name[:lastLabel]+anyProject+name[i:]]
		}
	}
	return records, known
}

func qualify(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) + "." }

func (z zone) add(name string, kind dnsmessage.Type, body dnsmessage.ResourceBody) {
	header := dnsmessage.ResourceHeader{Type: kind, Class: dnsmessage.ClassINET, TTL: recordTTL}
	z[qualify(name)] = append(z[qualify(name)], dnsmessage.Resource{Header: header, Body: body})
}

// answer returns the response to a query, or nil if the query is malformed. If the query is not for the zone, isForeign is set, and
// the response is the failure to send if no other server answers.
func (z zone) answer(query []byte, maxSize int) (response []byte, isForeign bool) {
	header, question, valid := parseQuery(query)
	if !valid {
		return nil, false
	}
	message := dnsmessage.Message{
		Header:    dnsmessage.Header{ID: header.ID, Response: true, RecursionDesired: header.RecursionDesired, RecursionAvailable: true},
		Questions: []dnsmessage.Question{question},
	}
	records, known := z.findRecords(question.Name.String())
	// Another type gets an empty answer. If AAAA got an error, nginx and musl would also discard the IPv4 address.
	for _, record := range records {
		if question.Type == record.Header.Type || question.Type == dnsmessage.TypeALL {
			record.Header.Name = question.Name
			message.Answers = append(message.Answers, record)
		}
	}
	isForeign = !known || (len(message.Answers) == 0 && asksAboutDomain(question))
	if isForeign {
		message.RCode = dnsmessage.RCodeServerFailure
	} else if len(records) == 0 {
		message.RCode = dnsmessage.RCodeNameError
	}
	response, err := message.Pack()
	if len(response) > maxSize {
		message.Truncated = true // the client asks again over TCP
		message.Answers = nil
		response, err = message.Pack()
	}
	if err != nil {
		return nil, false
	}
	return response, isForeign
}

// asksAboutDomain reports whether a question is for the public records of a domain. A mail server or an ACME client needs them even if
// that domain is its own host name or alias.
func asksAboutDomain(question dnsmessage.Question) bool {
	switch question.Type {
	case dnsmessage.TypeTXT, dnsmessage.TypeSOA, dnsmessage.TypeNS, typeCAA:
		return strings.Count(question.Name.String(), ".") > 1
	}
	return false
}

// parseQuery accepts a standard query with exactly one question (RFC 9619).
func parseQuery(query []byte) (header dnsmessage.Header, question dnsmessage.Question, valid bool) {
	var parser dnsmessage.Parser
	header, err := parser.Start(query)
	if err != nil || header.Response || header.OpCode != 0 {
		return header, question, false
	}
	question, err = parser.Question()
	return header, question, err == nil && parser.SkipQuestion() == dnsmessage.ErrSectionDone
}

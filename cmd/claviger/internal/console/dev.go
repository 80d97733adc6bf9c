package console

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/durable"
)

// devAdminFile is where 'claviger dev' writes its admin addresses, beside the cluster file.
const devAdminFile = "dev-admin.json"

// devAddresses are the admin addresses of 'claviger dev'. They change with each start.
type devAddresses struct {
	Nodes     []string `json:"nodes"`
	Functions []string `json:"functions"`
}

// readDevAddresses reads devAdminFile, and reports false if it is missing or invalid. The file may have come with somebody
// else's repository, so it may name only loopback addresses.
func readDevAddresses(file string) (devAddresses, bool) {
	var a devAddresses
	raw, err := durable.ReadStart(file, 4096)
	if err != nil || json.Unmarshal(raw, &a) != nil {
		return devAddresses{}, false
	}
	if slices.ContainsFunc(slices.Concat(a.Nodes, a.Functions), notLoopback) {
		return devAddresses{}, false
	}
	return a, true
}

func notLoopback(address string) bool {
	rest, plain := strings.CutPrefix(address, "http://")
	at, err := netip.ParseAddrPort(rest)
	return !plain || err != nil || !at.Addr().IsLoopback()
}

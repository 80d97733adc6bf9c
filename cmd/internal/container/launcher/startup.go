//go:build linux

package launcher

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/pause"
)

const (
	// settleChecks is the number of successive checks at which all services must be up, so that one that crashes at once does not count.
	settleChecks    = 5
	startupInterval = time.Second
	nameServersFile = "/run/systemd/resolve/resolv.conf"
)

// WatchStartup reports collisions with the containers' subnets, and then waits until all services are up or ctx ends.
func WatchStartup(ctx context.Context, report func(message string)) error {
	app, err := ReadApplication()
	if err != nil {
		return err
	}
	if err := reportCollisions(app, report); err != nil {
		report("cannot compare the guest's network with the subnets of the containers: " + err.Error())
	}
	awaitServices(ctx, app, meetsCondition, report)
	return nil
}

func meetsCondition(service string, condition container.Condition) bool {
	_, err := os.Stat(conditionFile(service, condition))
	return err == nil
}

func awaitServices(ctx context.Context, app *container.Application, meets func(string, container.Condition) bool, report func(string)) {
	var reported []string
	lastReport := time.Now()
	for goodChecks := 0; goodChecks < settleChecks; {
		if pause.For(ctx, startupInterval) != nil {
			return
		}
		var pending []string
		for _, s := range app.Services {
			works := meets(s.Name, container.Running) && (s.HealthCheck == nil || meets(s.Name, container.Healthy))
			isDone := s.Restart != container.RestartAlways && meets(s.Name, container.Completed)
			if !works && !isDone {
				pending = append(pending, s.Name)
			}
		}
		if len(pending) == 0 {
			goodChecks++
			continue
		}
		goodChecks = 0
		if time.Since(lastReport) >= reminderInterval && !slices.Equal(pending, reported) {
			report("these services are not up yet: " + strings.Join(pending, ", "))
			reported, lastReport = pending, time.Now()
		}
	}
	report("all services are up")
}

// reportCollisions names the parts of the guest's own network that lie in a bridge's subnet. The firewall drops their packets.
func reportCollisions(app *container.Application, report func(string)) error {
	compare := func(role, text string) {
		for i, subnet := range app.Subnets() {
			if overlaps(subnet, text) {
				report(fmt.Sprintf("the guest's %s %s collides with %s of the containers' network %s, so packets from outside in that range are dropped: "+
					"move the guest to a network outside 172.17.0.0/16", role, text, subnet, app.Networks[i].Name))
			}
		}
	}
	addresses, addressesErr := netlink.AddrList(nil, netlink.FAMILY_V4)
	for _, address := range addresses {
		if !strings.HasPrefix(address.Label, container.BridgePrefix) {
			compare("address", address.IPNet.String())
		}
	}
	routes, routesErr := netlink.RouteList(nil, netlink.FAMILY_V4)
	for _, route := range routes {
		compare("router", route.Gw.String())
	}
	config, configErr := os.ReadFile(nameServersFile)
	for line := range strings.Lines(string(config)) {
		if server, found := strings.CutPrefix(line, "nameserver "); found {
			compare("name server", strings.TrimSpace(server))
		}
	}
	return errors.Join(addressesErr, routesErr, configErr)
}

// overlaps reports whether text is an address or a prefix that has an address in common with subnet.
func overlaps(subnet netip.Prefix, text string) bool {
	if address, err := netip.ParseAddr(text); err == nil {
		return subnet.Contains(address)
	}
	prefix, err := netip.ParsePrefix(text)
	return err == nil && subnet.Overlaps(prefix)
}

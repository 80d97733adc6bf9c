//go:build linux

package launcher

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestServicesAreUpOnlyWhenHealthyAndSteady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		app := &container.Application{Services: []container.Service{{Name: "db", HealthCheck: new(container.HealthCheck)}, {Name: "job"}, {Name: "web"}}}
		began := time.Now()
		meets := func(service string, condition container.Condition) bool {
			second := int(time.Since(began).Seconds())
			switch service {
			case "db":
				return condition == container.Running || (condition == container.Healthy && second > 90)
			case "web": // crashes again and again for five minutes
				return condition == container.Running && (second%3 != 0 || second > 300)
			}
			return condition == container.Completed
		}
		var got []string
		awaitServices(t.Context(), app, meets, func(message string) { got = append(got, fmt.Sprint(time.Since(began), " ", message)) })
		want := []string{"1m0s these services are not up yet: db, web", "2m0s these services are not up yet: web", "5m5s all services are up"}
		if !slices.Equal(got, want) {
			t.Errorf("reports = %q, want %q", got, want)
		}
	})
}

// A server that moves to the background, or prints only its usage, exits with code 0 at each start.
func TestServiceThatKeepsExitingIsNotUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		app := &container.Application{Services: []container.Service{{Name: "web", Restart: container.RestartAlways}}}
		meets := func(_ string, condition container.Condition) bool { return condition == container.Completed }
		var got []string
		awaitServices(ctx, app, meets, func(message string) { got = append(got, message) })
		want := []string{"these services are not up yet: web"}
		if !slices.Equal(got, want) {
			t.Errorf("reports = %q, want %q", got, want)
		}
	})
}

func TestSubnetCollisionsAreReported(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	runShell(t, `ip link add claviger0 up type bridge
		ip address add 172.17.0.1/24 dev claviger0
		ip link add uplink up type veth peer name host
		ip address add 172.17.1.9/24 dev uplink
		ip address add 172.17.2.9/24 dev uplink
		ip route add default via 172.17.1.254
		mkdir -p "${1%/*}"
		printf 'nameserver %s\n' 192.0.2.1 172.17.0.2 2001:db8::1 >"$1"`, nameServersFile)
	var got []string
	must(t, reportCollisions(&container.Application{Networks: []container.Network{{Name: "front"}, {Name: "back"}}}, func(message string) {
		subject, _, _ := strings.Cut(message, " collides")
		got = append(got, subject)
	}))
	want := []string{"the guest's address 172.17.1.9/24", "the guest's router 172.17.1.254", "the guest's name server 172.17.0.2"}
	if !slices.Equal(got, want) {
		t.Errorf("collisions = %q, want %q", got, want)
	}
}

package compose

import (
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/compose/images"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// pingCommand matches a script or an argument that calls the program ping.
var pingCommand = lazyregexp.New(`(^|[;&|(\n])\s*(\S*/)?(busybox\s+)?ping6?(\s|$)`)

// warnOfSetuidHelpers names the programs with which a service's user could become root under Docker.
func (p *Project) warnOfSetuidHelpers(s *service, image *images.Image, helpers []string) {
	user, _, _ := strings.Cut(s.withImage(image).User, ":")
	if len(helpers) == 0 || slices.Contains([]string{"", "0", "root"}, user) {
		return
	}
	p.report.warn(s.where+".image", "%s cannot make the user %s root, because setuid programs gain no privileges in a guest; "+
		"if the service needs that, start it with 'user: root'", strings.Join(helpers, " and "), user)
}

// warnOfPing looks at the program of a health check, and at the script of a shell. 'redis-cli ping' is neither.
func (p *Project) warnOfPing(s *service, check []container.Text) {
	for i, word := range check {
		isCommand := i == 0 || visibleText(check[i-1]) == "-c"
		if isCommand && pingCommand.MatchString(visibleText(word)) {
			p.report.warn(s.where+".healthcheck", "BusyBox's ping may fail, because no container gets NET_RAW; check a port instead, as with 'nc -z'")
		}
	}
}

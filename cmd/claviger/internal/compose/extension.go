package compose

import (
	"fmt"
	"strconv"

	"github.com/compose-spec/compose-go/v2/loader"

	"github.com/claviger/claviger/cmd/internal/container"
)

// translateExtension reads the x-claviger of a service.
func (p *Project) translateExtension(extension any, where string) (tls *container.TLS, agentPort uint16) {
	if extension == nil {
		return nil, 0
	}
	var settings struct {
		Dir    string `yaml:"tls"`
		Signal string `yaml:"tls_signal"`
		Agent  any    `yaml:"agent"`
	}
	err := loader.Transform(extension, &settings)
	hasOnlyAgent := settings.Agent != nil && settings.Signal == ""
	if err != nil || settings.Dir == "" && !hasOnlyAgent {
		p.report.refuse(where, "expected the directory for the certificate, as in 'x-claviger: {tls: /run/tls}', "+
			"or a port for the agent, as in 'x-claviger: {agent: 8200}'")
		return nil, 0
	}
	if settings.Dir != "" {
		tls = &container.TLS{Target: settings.Dir, Signal: settings.Signal}
	}
	if settings.Agent == nil {
		return tls, 0
	}
	port, err := strconv.ParseUint(fmt.Sprint(settings.Agent), 10, 16)
	if err != nil || port == 0 {
		p.report.refuse(where+".agent", "expected a port that the service does not use itself, as in 'agent: 8200'")
		return tls, 0
	}
	return tls, uint16(port)
}

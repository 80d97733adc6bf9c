package ratls

// The test bed, for the tests of the client in frames. That client is in package attest/ratls, which imports this one.
var (
	NewBed       = newBed
	ServerConfig = serverConfig
	ClientConfig = clientConfig
	Loopback     = loopback
	WhoAsks      = whoAsks
)

func DialWith(cfg *Config) DialFunc { return (&Dialer{Config: cfg}).dial }

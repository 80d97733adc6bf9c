package ratls

// The test bed, for the tests of dialers and transports. These are in package attest/ratls, which imports this one.
var (
	NewBed       = newBed
	ServerConfig = serverConfig
	ClientConfig = clientConfig
	Loopback     = loopback
	ServeHTTP    = serveHTTP
	KeyConfig    = keyConfig
	Get          = get
	WhoAsks      = whoAsks
)

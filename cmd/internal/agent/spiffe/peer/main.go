// Command peer is a program with go-spiffe, for the tests of the agent. Its own module keeps grpc-go out of the main one.
//
//	peer server CLIENT-ID           prints its address, and greets each client
//	peer client SERVER-ID ADDRESS   connects again and again, and prints a line for each connection
//	peer jwt                        prints what the calls for JWTs give
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"time"

	"github.com/spiffe/go-spiffe/v2/logger"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

const patience = 30 * time.Second

func must[V any](value V, err error) V {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// complaints prints the errors of the stream, which go-spiffe hides by connecting again.
type complaints struct{ logger.Logger }

func (complaints) Errorf(format string, args ...any) { log.Printf(format, args...) }

func main() {
	ctx := context.Background()
	source := must(workloadapi.NewX509Source(ctx, workloadapi.WithClientOptions(workloadapi.WithLogger(complaints{logger.Null}))))
	switch os.Args[1] {
	case "server":
		serve(tlsconfig.MTLSServerConfig(source, source, tlsconfig.AuthorizeID(spiffeid.RequireFromString(os.Args[2]))))
	case "client":
		config := tlsconfig.MTLSClientConfig(source, source, tlsconfig.AuthorizeID(spiffeid.RequireFromString(os.Args[2])))
		for range time.Tick(20 * time.Millisecond) {
			fmt.Println(connect(os.Args[3], config))
		}
	case "jwt":
		domain := must(source.GetX509SVID()).ID.TrustDomain()
		bundles := must(workloadapi.NewBundleSource(ctx))
		fmt.Println("CAs:", len(must(bundles.GetX509BundleForTrustDomain(domain)).X509Authorities()))
		fmt.Println("JWT keys:", len(must(bundles.GetJWTBundleForTrustDomain(domain)).JWTAuthorities()))
		_, err := workloadapi.FetchJWTSVID(ctx, jwtsvid.Params{Audience: "shop"})
		fmt.Println("fetch:", err)
		_, err = workloadapi.ValidateJWTSVID(ctx, "a.b.c", "shop")
		fmt.Println("validate:", err)
	}
}

func serve(config *tls.Config) {
	listener := must(tls.Listen("tcp", "127.0.0.1:0", config))
	fmt.Println(listener.Addr())
	for {
		conn := must(listener.Accept()).(*tls.Conn)
		conn.SetDeadline(time.Now().Add(patience))
		if conn.Handshake() == nil {
			fmt.Fprint(conn, describe(conn))
		}
		conn.Close()
	}
}

// connect returns "ok" and the descriptions of the server's and the client's certificate.
func connect(address string, config *tls.Config) string {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: patience}, "tcp", address, config)
	if err != nil {
		return fmt.Sprint("failed ", err)
	}
	defer conn.Close()
	greeting, err := io.ReadAll(conn)
	if err != nil || len(greeting) == 0 {
		return fmt.Sprint("failed ", err)
	}
	return fmt.Sprint("ok ", describe(conn), " ", string(greeting))
}

// describe returns the serial number of the other side, the length of its chain, and the seconds until its end.
func describe(conn *tls.Conn) string {
	chain := conn.ConnectionState().PeerCertificates
	return fmt.Sprintf("%x %d %.0f", chain[0].SerialNumber, len(chain), time.Until(chain[0].NotAfter).Seconds())
}

// Package logapi defines the protocol of 'claviger guest ps' and 'claviger guest logs', and has its client. Package logserver is the
// server, and its DESIGN.md gives the reasons.
//
// The protocol is HTTP over mutual TLS. The guest has a certificate from the cluster. The client has a temporary key, which the
// reader's SSH key has signed. A response is a sequence of JSON values, one on each line, with empty lines as padding.
package logapi

import (
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"net/url"
	"strconv"
	"time"
)

// The routes. Both take only GET.
const (
	ServicesPath = "/v1/services" // responds with a Service on each line
	LogsPath     = "/v1/logs"     // takes a Query, and responds with an Entry on each line
)

const (
	// SignatureHeader has the reader's SSH signature of the Statement, in base64.
	SignatureHeader = "Claviger-Log-Reader"
	// FailureTrailer says why the server could not complete a response.
	FailureTrailer = "Claviger-Failure"
	// ContentType tells the log server from the guest's containers, which may have the same certificate.
	ContentType = "application/vnd.claviger.guest-logs+jsonl"
	// MaxText limits the text of an entry, in bytes. The journal splits a container's lines at the same length.
	MaxText = 48 << 10
	// MaxLine limits a line of JSON, in which one byte of text can take six.
	MaxLine = 8 * MaxText
)

// Statement returns the text by which a reader authorises the key of a TLS client certificate.
func Statement(client *x509.Certificate) []byte {
	return fmt.Appendf(nil, "claviger/guest-logs/v1\nThe TLS key with this SHA-256 hash may read the logs of guests in my name:\n%x\n",
		sha256.Sum256(client.RawSubjectPublicKeyInfo))
}

// Service is the state of one container.
type Service struct {
	Name      string `json:"name"`
	State     string `json:"state"`            // starting, waiting, running, restarting, stopping, completed, failed or stopped
	Health    string `json:"health,omitempty"` // "healthy" or "not healthy", if it is running and has a health check
	Restarts  int    `json:"restarts"`         // since the guest booted
	LastEvent string `json:"last_event,omitempty"`
}

// Entry is one message of the guest's journal.
type Entry struct {
	Time   time.Time `json:"time"`   // by the guest's clock, which the host can influence
	Source string    `json:"source"` // a service, or with Query.System also another unit or program
	// Event marks a message of the launcher or of systemd about a service. A container cannot write one.
	Event bool   `json:"event,omitempty"`
	Text  string `json:"text"` // may contain control characters
}

// AllEntries is the value of Query.Tail that sets no limit.
const AllEntries = -1

// Query selects entries.
type Query struct {
	Services []string      // all if empty
	System   bool          // the whole journal, instead of the services
	Tail     int           // begin with this many of the newest entries, or AllEntries
	Since    time.Duration // leave out older entries; zero sets no limit
	Follow   bool          // wait for new entries
}

func (q Query) encode() string {
	return url.Values{
		"service": q.Services,
		"system":  {strconv.FormatBool(q.System)},
		"tail":    {strconv.Itoa(q.Tail)},
		"since":   {q.Since.String()},
		"follow":  {strconv.FormatBool(q.Follow)},
	}.Encode()
}

// ParseQuery reads the parameters of a request. It does not check the names of the services.
func ParseQuery(values url.Values) (Query, error) {
	tail, err := strconv.ParseInt(values.Get("tail"), 10, 32)
	if err != nil || tail < AllEntries {
		return Query{}, fmt.Errorf("tail %.40q is not a number of lines", values.Get("tail"))
	}
	since, err := time.ParseDuration(values.Get("since"))
	if err != nil || since < 0 {
		return Query{}, fmt.Errorf("since %.40q is not a duration such as 10m", values.Get("since"))
	}
	return Query{
		Services: values["service"],
		System:   values.Get("system") == "true",
		Tail:     int(tail),
		Since:    since,
		Follow:   values.Get("follow") == "true",
	}, nil
}

package fn

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/net/http/httpguts"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// fetchFlags holds the flags that describe an HTTP request. They are named as in curl.
type fetchFlags struct {
	method, data  string
	headers       []string
	include, fail bool // --include prints the status and headers; --fail turns a status of 400 or above into an error
}

func fnFetchCommand(s *cli.Streams) *cobra.Command {
	var f fnFlags
	var request fetchFlags
	var seen seenState
	var keyFile string
	cmd := &cobra.Command{
		Use: "fetch PATH", Short: "Send an HTTP request to a worker with end-to-end encryption",
		Long: `Encrypts a request as 'claviger fn call' does, and prints the response body.
Callers see neither the worker's log nor its exceptions. The owner reads them with 'claviger fn logs'.

The exit code is 0 for any HTTP status, unless you pass --fail. A refusal by the runtime or an uncaught exception is an
error. Redirects are not followed.`,
		Example: `  claviger fn fetch --dir notes -X PUT -d 'two bottles' /milk
  claviger fn fetch --dir notes -i /milk`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req, err := request.newRequest(s, args[0], cmd.Flags().Changed("data"))
			if err != nil {
				return err
			}
			ctx, cancel, err := f.cluster.Limited(cmd.Context())
			if err != nil {
				return err
			}
			defer cancel()
			c, trace, err := f.newCallClient(ctx, s, keyFile, &seen)
			if err != nil {
				return err
			}
			defer seen.saveFrom(s, c)
			response, err := c.Fetch(req.WithContext(ctx))
			if err != nil {
				return f.reportFailedCall(s, err, trace, &seen)
			}
			return withOutcome(request.printResponse(s, response), nil)
		},
	}
	f.registerFlags(s, cmd)
	seen.registerFlag(cmd)
	flags := cmd.Flags()
	flags.StringVarP(&request.method, "request", "X", "", "the `method`; default GET, or POST with --data")
	flags.StringVarP(&request.data, "data", "d", "", "the `body`; @FILE reads a file, and @- standard input. It is sent as a form unless you set Content-Type")
	flags.StringArrayVarP(&request.headers, "header", "H", nil,
		"a `header` such as 'Content-Type: application/json'; may be repeated. @FILE reads one from each line, which keeps secrets off the command line")
	flags.BoolVarP(&request.include, "include", "i", false, "print the status and the headers before the body")
	flags.BoolVarP(&request.fail, "fail", "f", false, "end with an error, and print no response, if the status is 400 or above")
	flags.StringVar(&keyFile, "key", "", callerKeyUsage)
	flags.BoolVar(&f.registered, "registered", false, "read the rollback register for each call, even if deployment.json has data: none")
	return cmd
}

// newRequest builds the HTTP request that the flags describe. Its errors never quote a header, because headers may
// contain passwords.
func (r *fetchFlags) newRequest(s *cli.Streams, path string, hasBody bool) (req *http.Request, err error) {
	if !strings.HasPrefix(path, "/") {
		return nil, cli.Usagef("the path begins with a slash, as in /notes; --host names the function host")
	}
	headers, err := r.headerLines(s)
	if err != nil {
		return nil, err
	}

	body := []byte(r.data)
	if file, found := strings.CutPrefix(r.data, "@"); found {
		body, err = s.ReadFile(file, client.MostArgs)
		if err != nil {
			return nil, err
		}
	}
	defaultMethod := http.MethodGet
	if hasBody {
		defaultMethod = http.MethodPost
	}
	method := strings.ToUpper(cmp.Or(r.method, defaultMethod))
	req, err = http.NewRequest(method, "http://localhost"+path, bytes.NewReader(body))
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}

	for i, line := range headers {
		name, value, found := strings.Cut(line, ":")
		value = strings.TrimSpace(value)
		if !found || !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) {
			return nil, cli.Usagef("header %d is not 'Name: value' on one line", i+1)
		}
		req.Header.Add(name, value)
	}
	req.Host = req.Header.Get("Host")
	if hasBody && req.Header["Content-Type"] == nil {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	return req, nil
}

// maxHeaderFile bounds a file with headers, in bytes.
const maxHeaderFile = 64 << 10

// headerLines returns the values of --header. Each @FILE is replaced by the lines of that file.
func (r *fetchFlags) headerLines(s *cli.Streams) (lines []string, _ error) {
	for _, header := range r.headers {
		file, found := strings.CutPrefix(header, "@")
		if !found {
			lines = append(lines, header)
			continue
		}
		if header == "@-" && r.data == "@-" {
			return nil, cli.Usagef("standard input can hold the headers or the body: put one of them into a file")
		}
		text, err := s.ReadText(file, maxHeaderFile)
		if err != nil {
			return nil, err
		}
		more := strings.FieldsFunc(string(text), func(c rune) bool { return c == '\n' || c == '\r' })
		if len(more) == 0 {
			return nil, cli.Usagef("%s holds no header", file)
		}
		lines = append(lines, more...)
	}
	return lines, nil
}

func (r *fetchFlags) printResponse(s *cli.Streams, response *client.Response) error {
	body, _ := io.ReadAll(response.Body) // the body is in memory, so reading cannot fail
	if r.fail && response.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("the worker has answered with status %d", response.StatusCode)
	}
	if s.JSON {
		return s.PrintJSON(struct {
			Status  int            `json:"status"`
			Headers http.Header    `json:"headers"`
			Body    []byte         `json:"body_base64"`
			Outcome client.Outcome `json:"outcome"`
		}{response.StatusCode, response.Header, body, client.OutcomeHappened})
	}
	var head strings.Builder
	if r.include {
		fmt.Fprintf(&head, "%s %s\n", response.Proto, response.Status)
		_ = response.Header.Write(&head) // a Builder does not fail
		head.WriteString("\n")
	}
	// Escape control characters for a terminal, so that a worker cannot control it. Files and pipes get the exact body.
	if s.OutIsTerminal() {
		body = []byte(cli.Plain(string(body)))
	}
	plainHead := cli.Plain(strings.ReplaceAll(head.String(), "\r\n", "\n"))
	_, err := s.Out.Write(append([]byte(plainHead), body...))
	return err
}

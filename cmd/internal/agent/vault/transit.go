package vault

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"strings"
)

// operation handles one request, or one item of a batch.
type operation func(k *transitKey, ctx context.Context, o *options) (object, error)

// itemFailure describes how a route answers a batch in which an item has failed.
type itemFailure struct {
	status  int    // of the whole reply; at 400, clients raise an error and drop the results of the other items
	members object // added to the failed item's result, next to its error
}

// serveTransit serves a path below transit/.
func (s *server) serveTransit(w http.ResponseWriter, r *http.Request, path string) (reply, error) {
	// The path is VERB/NAME or VERB/NAME/LAST. Only datakey has the name at the end: datakey/LAST/NAME.
	verb, rest, _ := strings.Cut(path, "/")
	name, last, _ := strings.Cut(rest, "/")
	if verb == "datakey" {
		name, last = last, name
	}
	if !keyName.MatchString(name) {
		return reply{}, badRequest("write transit/OPERATION/NAME: %s. Keys are derived from their names, so there is no list of them", keyNameRule)
	}
	k := &transitKey{agent: s.agent, name: name, keyKind: s.kindOf(name)}
	ctx := r.Context()
	if r.Method == http.MethodGet && verb == "keys" && last == "" {
		return k.describeKey(ctx)
	}
	if r.Method != http.MethodPost && r.Method != http.MethodPut {
		return reply{}, badMethod(r)
	}

	limit := int64(maxBody)
	if verb == "decrypt" || verb == "rewrap" || verb == "verify" {
		limit = maxBodyWithResults
	}
	o, err := readOptions(w, r, limit)
	if err != nil {
		return reply{}, err
	}

	switch {
	case verb == "encrypt" && last == "":
		return k.runForEachItem(ctx, o, itemFailure{status: http.StatusBadRequest}, (*transitKey).encrypt)
	case verb == "decrypt" && last == "":
		return k.runForEachItem(ctx, o, itemFailure{http.StatusBadRequest, object{"plaintext": ""}}, (*transitKey).decrypt)
	case verb == "rewrap" && last == "":
		return k.runForEachItem(ctx, o, itemFailure{status: http.StatusOK}, (*transitKey).rewrap)
	case verb == "datakey" && (last == "plaintext" || last == "wrapped"):
		result, err := k.dataKey(ctx, o, last == "plaintext")
		return dataReply(result), err
		// For sign and verify, last optionally names the hash algorithm.
	case verb == "sign":
		return k.runForEachItem(ctx, o, itemFailure{http.StatusOK, object{"key_version": 0}},
			func(k *transitKey, ctx context.Context, o *options) (object, error) { return k.sign(ctx, o, last) })
	case verb == "verify":
		return k.runForEachItem(ctx, o, itemFailure{http.StatusOK, object{"valid": false}},
			func(k *transitKey, ctx context.Context, o *options) (object, error) { return k.verify(ctx, o, last) })
	case verb == "keys" && last == "":
		return k.createKey(ctx, o)
	case verb == "keys" && last == "config":
		return k.configureKey(ctx, o)
	case verb == "keys" && last == "rotate":
		return reply{}, httpErrorf(http.StatusForbidden, "permission denied: the approvers rotate all keys of the policy, with 'claviger key rotate'")
	}
	return reply{}, badRequest("the Claviger agent does not support transit/%.300s", path)
}

// runForEachItem runs an operation once for a plain request, or for each item of a batch. An invalid item gets an error in its own
// result. A problem with the cluster, a key that cannot sign, or an unknown option fails the whole request.
func (k *transitKey) runForEachItem(ctx context.Context, o *options, onFailure itemFailure, run operation) (reply, error) {
	// The client may choose the status for a batch in which only some items fail. Zero means no choice.
	partialStatus := int(o.takeNumber("partial_failure_response_code"))
	if partialStatus != 0 && (partialStatus < 200 || partialStatus > 599) {
		o.fail("partial_failure_response_code is not an HTTP status")
	}
	items := o.takeBatch()
	if o.err != nil {
		return reply{}, o.err
	}
	if items == nil {
		result, err := run(k, ctx, o)
		return dataReply(result), err
	}

	results := make([]object, len(items))
	failed := 0
	for i, item := range items {
		reference := item.takeText("reference")
		result, err := run(k, ctx, item)
		if err != nil {
			httpErr, ok := errors.AsType[*httpError](err)
			if (ok && httpErr.failsBatch) || statusOf(err) != http.StatusBadRequest {
				return reply{}, err
			}
			result = object{"error": err.Error()}
			maps.Copy(result, onFailure.members)
			failed++
		}
		result["reference"] = reference
		results[i] = result
	}
	answer := dataReply(object{"batch_results": results})
	if failed > 0 {
		answer.status = onFailure.status
		if partialStatus != 0 && failed < len(items) {
			answer.status = partialStatus
		}
	}
	return answer, nil
}

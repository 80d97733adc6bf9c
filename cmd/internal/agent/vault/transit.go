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

// badItem is how a route answers a batch with a bad item.
type badItem struct {
	status  int    // clients throw at 400, and then drop the results of the good items
	members object // of the item's result, beside its error
}

// transit serves a path below transit/.
func (s *server) transit(w http.ResponseWriter, r *http.Request, path string) (reply, error) {
	verb, name, _ := strings.Cut(path, "/")
	name, last, _ := strings.Cut(name, "/")
	if verb == "datakey" {
		name, last = last, name
	}
	if !keyName.MatchString(name) {
		return reply{}, badRequest("write transit/OPERATION/NAME: %s. Keys are derived from their names, so there is no list of them", keyNameRule)
	}
	k, ctx := &transitKey{s.agent, name, s.kindOf(name)}, r.Context()
	if r.Method == http.MethodGet && verb == "keys" && last == "" {
		return k.describe(ctx)
	}
	if r.Method != http.MethodPost && r.Method != http.MethodPut {
		return reply{}, badMethod(r)
	}
	limit := int64(maxBody)
	if verb == "decrypt" || verb == "rewrap" || verb == "verify" {
		limit = maxBodyWithProducts
	}
	o, err := readOptions(w, r, limit)
	if err != nil {
		return reply{}, err
	}
	switch {
	case verb == "encrypt" && last == "":
		return k.each(ctx, o, badItem{status: http.StatusBadRequest}, (*transitKey).encrypt)
	case verb == "decrypt" && last == "":
		return k.each(ctx, o, badItem{http.StatusBadRequest, object{"plaintext": ""}}, (*transitKey).decrypt)
	case verb == "rewrap" && last == "":
		return k.each(ctx, o, badItem{status: http.StatusOK}, (*transitKey).rewrap)
	case verb == "datakey" && (last == "plaintext" || last == "wrapped"):
		result, err := k.dataKey(ctx, o, last == "plaintext")
		return data(result), err
	case verb == "sign":
		return k.each(ctx, o, badItem{http.StatusOK, object{"key_version": 0}},
			func(k *transitKey, ctx context.Context, o *options) (object, error) { return k.sign(ctx, o, last) })
	case verb == "verify":
		return k.each(ctx, o, badItem{http.StatusOK, object{"valid": false}},
			func(k *transitKey, ctx context.Context, o *options) (object, error) { return k.verify(ctx, o, last) })
	case verb == "keys" && last == "":
		return k.create(ctx, o)
	case verb == "keys" && last == "config":
		return k.configure(ctx, o)
	case verb == "keys" && last == "rotate":
		return reply{}, refuse(http.StatusForbidden, "permission denied: the approvers rotate all keys of the policy, with 'claviger key rotate'")
	}
	return reply{}, badRequest("the Claviger agent does not support transit/%.300s", path)
}

// each runs an operation for a request, or for each item of its batch. A bad item has its error among the results. Trouble with the
// cluster, a key that does not sign or an unknown option fails the whole request.
func (k *transitKey) each(ctx context.Context, o *options, bad badItem, run operation) (reply, error) {
	partial := int(o.number("partial_failure_response_code"))
	if partial != 0 && (partial < 200 || partial > 599) {
		o.fail("partial_failure_response_code is not an HTTP status")
	}
	items := o.batch()
	if o.err != nil {
		return reply{}, o.err
	}
	if items == nil {
		result, err := run(k, ctx, o)
		return data(result), err
	}
	results, failed := make([]object, len(items)), 0
	for i, item := range items {
		reference := item.text("reference")
		result, err := run(k, ctx, item)
		if err != nil {
			if r, ok := errors.AsType[*refusal](err); (ok && r.whole) || statusOf(err) != http.StatusBadRequest {
				return reply{}, err
			}
			result = object{"error": err.Error()}
			maps.Copy(result, bad.members)
			failed++
		}
		result["reference"], results[i] = reference, result
	}
	answer := data(object{"batch_results": results})
	if failed > 0 {
		answer.status = bad.status
		if partial != 0 && failed < len(items) {
			answer.status = partial
		}
	}
	return answer, nil
}

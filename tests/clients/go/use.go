// Uses the client of `openapi-generator-cli -g go`, and prints what it saw: go run use.go URL TOKEN
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"strings"
	"time"

	kvgossip "github.com/GIT_USER_ID/GIT_REPO_ID"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// result returns the decoded body of a response.
func result[T, R any](value T, _ R, err error) T { return must(value, err) }

// refusal returns the decoded body of a response with a status of 300 or more.
func refusal[T any](err error) T {
	var failure *kvgossip.GenericOpenAPIError
	if !errors.As(err, &failure) {
		panic(err)
	}
	return failure.Model().(T)
}

func file(content string) *os.File {
	created := must(os.CreateTemp("", "value"))
	must(created.WriteString(content))
	must(created.Seek(0, io.SeekStart))
	return created
}

func text(body io.Reader) string { return string(must(io.ReadAll(body))) }

func texts(siblings []kvgossip.SiblingsInner) (values []string) {
	for _, sibling := range siblings {
		values = append(values, sibling.GetText())
	}
	return values
}

func main() {
	config := kvgossip.NewConfiguration()
	config.Servers = kvgossip.ServerConfigurations{{URL: os.Args[1]}}
	client, ctx := kvgossip.NewAPIClient(config), context.Background()
	if token := os.Args[2]; token != "" {
		ctx = context.WithValue(ctx, kvgossip.ContextAccessToken, token)
	}
	keys, seen := client.KeysAPI, map[string]any{}

	must(keys.PutKv(ctx, "app/a b").Body(file("grüß")).Execute())
	seen["text"] = text(result(keys.GetKv(ctx, "app/a b").Execute()))
	must(keys.PutKv(ctx, "app/binary").Body(file("\x00\xff\x80\n")).Execute())
	var numbers []int
	for _, number := range []byte(text(result(keys.GetKv(ctx, "app/binary").Execute()))) {
		numbers = append(numbers, int(number))
	}
	seen["binary"] = numbers

	must(keys.PutKv(ctx, "app/month").Body(file("x")).Ttl(30 * 86400).Execute())
	page := result(keys.ListKv(ctx).Prefix("app/").Values(true).Execute()).Page
	var names []string
	for _, item := range page.Items {
		names = append(names, item.Key)
	}
	seen["keys"] = names
	seen["ttl_days"] = time.Until(time.UnixMilli(page.Items[2].GetExpiresMs())).Round(24*time.Hour).Hours() / 24
	seen["count"] = result(keys.ListKv(ctx).Prefix("app/").Count(true).Execute()).Count.Count

	_, err := keys.PutKv(ctx, "app/a b").Body(file("x")).IfNoneMatch("*").Execute()
	seen["error"] = refusal[kvgossip.Problem](err).Type
	var deleted []string
	for _, key := range names[:2] {
		must(keys.DeleteKv(ctx, key).Execute())
		_, _, err = keys.GetKv(ctx, key).Execute()
		deleted = append(deleted, refusal[kvgossip.Problem](err).Type)
	}
	seen["deleted"] = deleted

	must(keys.PutMv(ctx, "cart").Body(file("milk")).Execute())
	must(keys.PutMv(ctx, "cart").Body(file("eggs")).Execute())
	_, conflict, err := keys.GetMv(ctx, "cart").Execute()
	seen["siblings"] = texts(refusal[[]kvgossip.SiblingsInner](err))
	must(keys.PutMv(ctx, "cart").Body(file("both")).KvContext(conflict.Header.Get("Kv-Context")).Execute())
	seen["resolved"] = texts(*result(keys.GetMv(ctx, "cart").Execute()).ArrayOfSiblingsInner)
	seen["writer"] = result(keys.GetMv(ctx, "cart").Clock(true).Execute()).VectorClock.Clock[0].GetNode()
	seen["event"] = result(keys.GetMv(ctx, "cart").Watch(true).Wait(30).Execute()).LongPoll.Events[0].Event

	result(keys.PostKv(ctx, "visits").Add(5_000_000_000).Execute())
	seen["counter"] = strings.TrimSpace(result(keys.PostKv(ctx, "visits").Add(-1).Execute()))

	must(keys.PutSet(ctx, "admins").Member("ada").Execute())
	change := kvgossip.SetChange{Add: []string{"bob", "eve"}, Remove: []string{"ada"}}
	seen["added"] = result(keys.PostSet(ctx, "admins").SetChange(change).Execute()).Added
	seen["set"] = result(keys.GetSet(ctx, "admins").Execute()).Members
	_, membership, err := keys.GetSet(ctx, "admins").Member("bob").Execute()
	seen["membership"] = must(membership, err).StatusCode

	must(keys.PutMap(ctx, "site").Field("theme").Body(file("dark")).Execute())
	result(keys.PostMap(ctx, "site").Field("hits").Add(2).Execute())
	must(keys.PatchMap(ctx, "site").RequestBody(map[string]any{"beta": true}).Execute())
	seen["map"] = result(keys.GetMap(ctx, "site").Execute()).Fields
	_, field, _ := keys.GetMap(ctx, "site").Field("theme").Execute()
	seen["field"] = text(field.Body)
	seen["field_by_prefix"] = result(keys.GetMap(ctx, "site").Prefix("theme").Execute()).Fields["theme"]

	lines := `{"op": "put", "key": "b", "value": "1"}` + "\n" + `{"op": "get", "key": "b"}` + "\n"
	var statuses []int
	for results := json.NewDecoder(result(keys.PostBatch(ctx).Body(file(lines)).Execute())); results.More(); {
		var line struct{ Status int }
		must(0, results.Decode(&line))
		statuses = append(statuses, line.Status)
	}
	seen["batch"] = statuses

	seen["node"] = result(client.OperatorsAPI.GetStatus(ctx).Execute()).Node
	seen["members"] = len(result(client.OperatorsAPI.GetClusterMembers(ctx).Execute()).Members)
	must(0, json.NewEncoder(os.Stdout).Encode(seen))
}

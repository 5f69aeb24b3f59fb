// A limit, a lock and two queues from Go, shared with a Rust kit that has the prefix "shop:".
//
// Build it in a module with `go get github.com/redis/go-redis/v9`. Run it in the crate's directory: `shop PORT`.
// The contract is in docs/kit/functions.md.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()
var server = redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + os.Args[1]})

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

// go-redis repeats a call whose reply was lost. That is safe, because the repetition has the same id.
func call(function, kind, name string, arguments ...any) *redis.Cmd {
	key := fmt.Sprintf("shop:ochre:%s:{%s}", kind, name)
	return server.FCall(ctx, "ochre_v1_"+function, []string{key}, arguments...)
}

func order() {
	// In Rust: kit.lock("stock:42").acquire(). Work that may outlast the lease must call lock_renew.
	holder := rand.Text()
	lock := func() []int64 { return must(call("lock", "lock", "stock:42", holder, 30_000).Int64Slice()) }
	reply := lock()
	for ; reply[0] == 0; reply = lock() {
		time.Sleep(50 * time.Millisecond)
	}
	defer func() { must(call("unlock", "lock", "stock:42", holder).Result()) }()

	// In Rust: kit.queue("orders").send_with_id("order 1", &token)
	token := reply[1]
	must(call("job_send", "queue", "orders", "order 1", token).Result())
}

func main() {
	must(server.FunctionLoadReplace(ctx, string(must(os.ReadFile("ochre.lua")))).Result())

	// In Rust: kit.limiter("api", Quota::per_hour(3)).take("ann")
	limit := must(call("limit", "rate", "api:ann", rand.Text(), 1, 3, 3_600_000).Int64Slice())
	if limit[0] == 0 {
		log.Fatalf("too many requests; again in %d ms", limit[2])
	}

	order()

	// In Rust: kit.queue("mail").inbox().take(), until the queue is empty.
	for {
		delivery := rand.Text()
		job := must(call("job_take", "queue", "mail", delivery, 30_000, 5).Slice())
		if job[0] == int64(0) {
			return
		}
		fmt.Printf("job %s, attempt %d: a mail to %s\n", job[1], job[3], job[2])
		must(call("job_end", "queue", "mail", delivery, job[1]).Result())
	}
}

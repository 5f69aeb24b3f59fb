package main

import (
	"fmt"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
)

// What each client does when its connection closes after the server has run a command.
//
// The port belongs to a proxy. It closes the connection in place of the first reply for each key that
// begins with "cut:". The test counts how often the INCR has run.
func unknownOutcomes(proxy deployment) {
	report := func(client string, err error) {
		outcome := "no error"
		if err != nil {
			outcome = "an error"
		}
		fmt.Printf("outcome\t%s\t%s\n", client, outcome)
	}
	options := goRedisOptions(proxy, 0)
	report("go-redis", redis.NewUniversalClient(options).Incr(ctx, "cut:go-redis").Err())

	options.MaxRetries = -1
	report("go-redis-no-retries", redis.NewUniversalClient(options).Incr(ctx, "cut:go-redis-no-retries").Err())

	_, err := rueidisIncrement(must(rueidis.NewClient(rueidisOptions(proxy, 0))))("cut:rueidis")
	report("rueidis", err)
}

package main

import (
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

func goRedisOptions(servers deployment, protocol int) *redis.UniversalOptions {
	options := &redis.UniversalOptions{
		Addrs:     servers.addresses,
		Password:  servers.password,
		TLSConfig: servers.tls,
		Protocol:  protocol,
	}
	if servers.topology == "sentinel" {
		options.MasterName = primary
		options.SentinelPassword = servers.password
	}
	return options
}

func goRedisWork(servers deployment, protocol int) *load {
	checks := checksOf("go-redis", protocol)
	client := redis.NewUniversalClient(goRedisOptions(servers, protocol))
	goRedisTypes(checks, client)
	goRedisGroups(checks, client)
	if servers.topology != "cluster" {
		checks.run("search", func(key string) {
			title := &redis.FieldSchema{FieldName: "title", FieldType: redis.SearchFieldTypeText}
			succeed(client.FTCreate(ctx, key, &redis.FTCreateOptions{Prefix: []any{key}}, title).Err())
			succeed(client.HSet(ctx, key+"1", "title", "red running shoes").Err())
			equal(key+"1", must(client.FTSearch(ctx, key, "shoe").Result()).Docs[0].ID)
			equal(1, must(client.FTInfo(ctx, key).Result()).NumDocs)
		})
	}
	if servers.topology == "single" && protocol == 3 {
		checks.run("client-side cache", func(key string) {
			options := goRedisOptions(servers, protocol).Simple()
			options.ClientSideCacheConfig = &redis.ClientSideCacheConfig{MaxEntries: 100}
			cached := redis.NewClient(options)
			succeed(client.Set(ctx, key, "old", 0).Err())
			equal("old", must(cached.Get(ctx, key).Result()))
			equal("old", must(cached.Get(ctx, key).Result()))
			equal(1, cached.CSCStats().Hits)
			succeed(client.Set(ctx, key, "new", 0).Err())
			eventually(func() bool { return must(cached.Get(ctx, key).Result()) == "new" })
		})
	}
	return startLoad(checks, func(key string) (int64, error) { return client.Incr(ctx, key).Result() })
}

func goRedisTypes(checks checks, client redis.UniversalClient) {
	checks.run("strings", func(key string) {
		equal(true, must(client.SetNX(ctx, key, "值", time.Hour).Result()))
		equal("值", must(client.Get(ctx, key).Result()))
		equal[error](redis.Nil, client.Get(ctx, key+"missing").Err())
	})
	checks.run("hashes", func(key string) {
		succeed(client.HSet(ctx, key, "code", "1234").Err())
		equal([]int64{1}, must(client.HExpire(ctx, key, time.Hour, "code").Result()))
		equal(map[string]string{"code": "1234"}, must(client.HGetAll(ctx, key).Result()))
	})
	checks.run("sorted sets", func(key string) {
		ann := redis.Z{Score: 1.5, Member: "ann"}
		succeed(client.ZAdd(ctx, key, ann).Err())
		equal([]redis.Z{ann}, must(client.ZRangeWithScores(ctx, key, 0, -1).Result()))
	})
	checks.run("streams", func(key string) {
		succeed(client.XGroupCreateMkStream(ctx, key, "workers", "0").Err())
		id := must(client.XAdd(ctx, &redis.XAddArgs{Stream: key, Values: []string{"order", "7"}}).Result())
		from := &redis.XReadGroupArgs{Group: "workers", Consumer: "ann", Streams: []string{key, ">"}}
		equal(id, must(client.XReadGroup(ctx, from).Result())[0].Messages[0].ID)
		equal(1, must(client.XInfoStreamFull(ctx, key, 10).Result()).Groups[0].PelCount)
	})
	checks.run("JSON", func(key string) {
		succeed(client.JSONSet(ctx, key, "$", `{"stock":5}`).Err())
		succeed(client.JSONNumIncrBy(ctx, key, "$.stock", -1).Err())
		equal("[4]", must(client.JSONGet(ctx, key, "$.stock").Result()))
	})
}

func goRedisGroups(checks checks, client redis.UniversalClient) {
	checks.run("pipeline", func(string) {
		replies := must(client.Pipelined(ctx, func(pipeline redis.Pipeliner) error {
			for n := range 1000 {
				pipeline.Incr(ctx, fmt.Sprint(checks, ":", n%100))
			}
			return nil
		}))
		equal(10, replies[999].(*redis.IntCmd).Val())
	})
	checks.run("transaction", func(key string) {
		increment := func(pipeline redis.Pipeliner) error { return pipeline.Incr(ctx, key).Err() }
		disturbed := func(transaction *redis.Tx) error {
			must(client.TxPipelined(ctx, increment))
			_, err := transaction.TxPipelined(ctx, increment)
			return err
		}
		equal[error](redis.TxFailedErr, client.Watch(ctx, disturbed, key))
		equal("1", must(client.Get(ctx, key).Result()))
	})
	checks.run("script", func(key string) {
		script := redis.NewScript("return redis.call('incrby', KEYS[1], ARGV[1])")
		equal(5, must(script.Run(ctx, client, []string{key}, 5).Int()))
	})
	checks.run("subscription", func(key string) {
		subscription := client.SSubscribe(ctx, key)
		defer subscription.Close()
		must(subscription.ReceiveTimeout(ctx, timeout))
		equal(1, must(client.SPublish(ctx, key, "hello").Result()))
		equal("hello", must(subscription.ReceiveTimeout(ctx, timeout)).(*redis.Message).Payload)
	})
}

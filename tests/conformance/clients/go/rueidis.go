package main

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/redis/rueidis"
)

func rueidisOptions(servers deployment, protocol int) rueidis.ClientOption {
	options := rueidis.ClientOption{
		InitAddress:  servers.addresses,
		Password:     servers.password,
		TLSConfig:    servers.tls,
		AlwaysRESP2:  protocol == 2,
		DisableCache: protocol == 2,
	}
	if servers.topology == "sentinel" {
		options.Sentinel = rueidis.SentinelOption{MasterSet: primary, Password: servers.password, TLSConfig: servers.tls}
	}
	return options
}

func rueidisIncrement(client rueidis.Client) func(key string) (int64, error) {
	return func(key string) (int64, error) {
		return client.Do(ctx, client.B().Incr().Key(key).Build()).AsInt64()
	}
}

func rueidisWork(servers deployment, protocol int) *load {
	checks := checksOf("rueidis", protocol)
	client := must(rueidis.NewClient(rueidisOptions(servers, protocol)))
	rueidisTypes(checks, client)
	rueidisGroups(checks, client)
	if protocol != 2 {
		checks.run("client-side cache", func(key string) {
			get := func() rueidis.RedisResult { return client.DoCache(ctx, client.B().Get().Key(key).Cache(), time.Hour) }
			succeed(client.Do(ctx, client.B().Set().Key(key).Value("old").Build()).Error())
			equal("old", must(get().ToString()))
			equal(true, get().IsCacheHit())
			succeed(client.Do(ctx, client.B().Set().Key(key).Value("new").Build()).Error())
			eventually(func() bool { return must(get().ToString()) == "new" })
		})
	}
	if servers.topology != "cluster" {
		checks.run("search", func(key string) {
			create := client.B().FtCreate().Index(key).Prefix(1).Prefix(key).Schema().FieldName("title").Text()
			succeed(client.Do(ctx, create.Build()).Error())
			succeed(client.Do(ctx, client.B().Hset().Key(key+"1").FieldValue().FieldValue("title", "red shoes").Build()).Error())
			_, found, err := client.Do(ctx, client.B().FtSearch().Index(key).Query("shoe").Build()).AsFtSearch()
			equal(key+"1", must(found, err)[0].Key)
		})
	}
	return startLoad(checks, rueidisIncrement(client))
}

func rueidisTypes(checks checks, client rueidis.Client) {
	do := func(command rueidis.Completed) rueidis.RedisResult { return client.Do(ctx, command) }
	checks.run("strings", func(key string) {
		succeed(do(client.B().Set().Key(key).Value("值").Nx().Ex(time.Hour).Build()).Error())
		equal("值", must(do(client.B().Get().Key(key).Build()).ToString()))
	})
	checks.run("hashes", func(key string) {
		succeed(do(client.B().Hset().Key(key).FieldValue().FieldValue("code", "1234").Build()).Error())
		equal(map[string]string{"code": "1234"}, must(do(client.B().Hgetall().Key(key).Build()).AsStrMap()))
	})
	checks.run("sorted sets", func(key string) {
		succeed(do(client.B().Zadd().Key(key).ScoreMember().ScoreMember(1.5, "ann").Build()).Error())
		all := client.B().Zrange().Key(key).Min("0").Max("-1").Withscores()
		equal([]rueidis.ZScore{{Member: "ann", Score: 1.5}}, must(do(all.Build()).AsZScores()))
	})
	checks.run("streams", func(key string) {
		id := must(do(client.B().Xadd().Key(key).Id("*").FieldValue().FieldValue("order", "7").Build()).ToString())
		equal(id, must(do(client.B().Xread().Block(1000).Streams().Key(key).Id("0").Build()).AsXRead())[key][0].ID)
	})
	checks.run("JSON", func(key string) {
		succeed(do(client.B().JsonSet().Key(key).Path("$").Value(`{"stock":5}`).Build()).Error())
		equal("[5]", must(do(client.B().JsonGet().Key(key).Path("$.stock").Build()).ToString()))
	})
}

func rueidisGroups(checks checks, client rueidis.Client) {
	checks.run("pipeline", func(string) {
		var commands rueidis.Commands
		for n := range 1000 {
			commands = append(commands, client.B().Incr().Key(fmt.Sprint(checks, ":", n%100)).Build())
		}
		equal(10, must(client.DoMulti(ctx, commands...)[999].AsInt64()))
	})
	checks.run("transaction", func(key string) {
		own, release := client.Dedicate()
		defer release()
		increment := func() rueidis.RedisResult {
			return own.DoMulti(ctx, own.B().Multi().Build(), own.B().Incr().Key(key).Build(), own.B().Exec().Build())[2]
		}
		succeed(own.Do(ctx, own.B().Watch().Key(key).Build()).Error())
		must(rueidisIncrement(client)(key))
		equal(true, rueidis.IsRedisNil(increment().Error()))
		equal([]int64{2}, must(increment().AsIntSlice()))
	})
	checks.run("script", func(key string) {
		script := rueidis.NewLuaScript("return redis.call('incrby', KEYS[1], ARGV[1])")
		equal(5, must(script.Exec(ctx, client, []string{key}, []string{"5"}).AsInt64()))
	})
	checks.run("subscription", func(key string) {
		var hasReceived atomic.Bool
		go client.Receive(ctx, client.B().Ssubscribe().Channel(key).Build(), func(message rueidis.PubSubMessage) {
			hasReceived.Store(message.Message == "hello")
		})
		eventually(func() bool {
			succeed(client.Do(ctx, client.B().Spublish().Channel(key).Message("hello").Build()).Error())
			return hasReceived.Load()
		})
	})
}

//! Search in other languages than English, compared with RediSearch 2.10.

use ochre_testkit::Server;

use super::STACK;
use crate::support::text_of;

const TITLES: [&str; 22] = [
    "华为 Mate 60 Pro 旗舰手机 12GB+512GB 雅川青",
    "小米手机充电器 67W 快充套装",
    "苹果 iPhone15 手机 透明防摔保护壳",
    "联想笔记本电脑 轻薄办公 学生游戏本",
    "无线蓝牙耳机 主动降噪 超长续航",
    "美的变频空调 一级能效 冷暖两用",
    "海尔冰箱 双开门 家用大容量",
    "男士运动鞋 夏季透气跑步鞋",
    "女士羽绒服 冬季加厚保暖外套",
    "儿童书包 小学生护脊双肩包",
    "云南普洱茶 熟茶 礼盒装",
    "新疆红枣 500克 特产零食",
    "不锈钢保温杯 大容量 男女通用",
    "机械键盘和无线鼠标套装",
    "家用全自动洗衣机（10公斤）",
    "纯棉床上四件套，夏季床单被套",
    "优衣库纯棉短袖T恤新款",
    "格力挂机1.5匹新一级能效",
    "Type-C数据线",
    "繁體中文 藍牙喇叭 無線",
    "ＵＳＢ３．０移动硬盘２ＴＢ",
    "漫步者真无线耳机，超长续航！",
];

const QUERIES: &str = "手机 充电器 华为 iphone15 耳机 蓝牙耳机 无线 空调 冰箱 家用 运动鞋 夏季 羽绒服 \
    书包 普洱茶 红枣 不锈钢 键盘 无线鼠标 洗衣机 床单 套装 家用冰箱 手机|耳机 保温* 自行车 \
    T恤 t恤 1.5匹 Type\\-C 蓝牙 藍牙 2tb 无线耳机";

#[test]
fn chinese_product_titles_are_found_as_redisearch_finds_them() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    pair.script("FT.CREATE own LANGUAGE chinese SCHEMA title TEXT n NUMERIC SORTABLE");
    pair.script("FT.CREATE each LANGUAGE_FIELD language SCHEMA title TEXT n NUMERIC SORTABLE");
    for (n, title) in TITLES.iter().enumerate() {
        let n = &n.to_string();
        pair.run(&["HSET", n, "title", title, "language", "chinese", "n", n], &[]);
    }
    for query in QUERIES.split(' ') {
        for index in ["own", "each"] {
            let options = ["LANGUAGE", "chinese", "NOCONTENT", "SORTBY", "n"];
            pair.run(&[&["FT.SEARCH", index, query][..], &options].concat(), &[]);
        }
    }
    pair.script("FT.SEARCH own $words PARAMS 2 words 主动降噪蓝牙耳机 DIALECT 2 NOCONTENT");
    pair.finish();
}

/// RediSearch finds only the whole word.
#[test]
fn a_part_of_a_long_chinese_word_is_found() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.line("FT.CREATE i LANGUAGE chinese SCHEMA title TEXT");
    client.cmd(&["HSET", "d", "title", "智能手机"]);
    assert_eq!(client.cmd(&["FT.SEARCH", "i", "手机", "NOCONTENT"]).items().unwrap().len(), 2);
}

#[test]
fn a_chinese_summary_has_whole_words_around_the_match() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.line("FT.CREATE i LANGUAGE_FIELD language SCHEMA text TEXT");
    let text = "这款手机采用全新的芯片，性能强劲，续航时间长，拍照效果非常出色。";
    client.cmd(&["HSET", "d", "text", text, "language", "chinese"]);
    for (query, expected) in
        [("芯片", "采用全新的<b>芯片</b>，性能强劲... "), ("*", "这款手机采用全新的芯片，性能")]
    {
        let options = ["RETURN", "1", "text", "SUMMARIZE", "FRAGS", "1", "LEN", "6", "HIGHLIGHT"];
        let reply = client.cmd(&[&["FT.SEARCH", "i", query][..], &options].concat());
        assert_eq!(text_of(&reply.items().unwrap()[2].items().unwrap()[1]), expected);
    }
}

/// Each language has a document with the first word, and is asked for the second.
#[test]
fn rarer_languages_are_stemmed_as_in_redisearch() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    for [language, written, asked] in [
        ["armenian", "գրքերը", "գրքերի"],
        ["basque", "etxeak", "etxean"],
        ["catalan", "cantaven", "cantava"],
        ["hindi", "लड़कियों", "लड़कियाँ"],
        ["indonesian", "membaca", "dibaca"],
        ["irish", "bhfuinneog", "fuinneog"],
        ["lithuanian", "knygomis", "knygose"],
        ["nepali", "किताबहरू", "किताबमा"],
        ["serbian", "knjigama", "knjige"],
        ["yiddish", "קינדער", "קינד"],
    ] {
        pair.script(&format!(
            "FT.CREATE {language} PREFIX 1 {language} LANGUAGE {language} SCHEMA t TEXT"
        ));
        pair.run(&["HSET", language, "t", written], &[]);
        pair.run(&["FT.SEARCH", language, asked, "LANGUAGE", language, "NOCONTENT"], &[]);
    }
    pair.finish();
}

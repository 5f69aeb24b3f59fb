//! Tests of the bundled libraries: cjson, cmsgpack, struct and bit.

use super::*;

#[test]
fn cjson_encodes_and_decodes() {
    check(&[
        (
            "return cjson.encode({1,2,{a='x/\"\\127\\1'},1.5,0.1,1e20})",
            r#"$45 [1,2,{"a":"x\/\"\u007f\u0001"},1.5,0.1,1e+20]"#,
        ),
        ("return cjson.encode({})", "$2 {}"),
        ("return cjson.encode({[1]=1,[3]=2})", "$10 [1,null,2]"),
        (
            "return cjson.encode({[1]=1,[20]=2})",
            "!ERR user_script:1: Cannot serialise table: excessively sparse array @1",
        ),
        (
            "return cjson.encode(0/0)",
            "!ERR user_script:1: Cannot serialise number: must not be NaN or Inf @1",
        ),
        (
            "return cjson.encode({[true]=1})",
            "!ERR user_script:1: Cannot serialise boolean: table key must be a number or string @1",
        ),
        (
            "return cjson.encode()",
            "!ERR user_script:1: bad argument #1 to 'encode' (expected 1 argument) @1",
        ),
        (
            "local t={} t.a=t return cjson.encode(t)",
            "!ERR user_script:1: Cannot serialise, excessive nesting (1001) @1",
        ),
        (
            "return cjson.encode(function() end)",
            "!ERR user_script:1: Cannot serialise function: type not supported @1",
        ),
        (
            "return cjson.decode(string.rep('[',1001))",
            "!ERR user_script:1: Found too many nested data structures (1001) at character 1001 @1",
        ),
        (
            "local t = cjson.decode(string.rep('[',1000)..string.rep(']',1000)) return cjson.encode(t) == string.rep('[',999)..'{}'..string.rep(']',999)",
            ":1",
        ),
        (
            "return cjson.decode('[1,2')",
            "!ERR user_script:1: Expected comma or array end but found T_END at character 5 @1",
        ),
        (
            "return cjson.decode('{\"a\":1,}')",
            "!ERR user_script:1: Expected object key string but found T_OBJ_END at character 8 @1",
        ),
        (
            "return cjson.decode('\"abc')",
            "!ERR user_script:1: Expected value but found unexpected end of string at character 5 @1",
        ),
        (
            "return cjson.decode('\"a\\\\x\"')",
            "!ERR user_script:1: Expected value but found invalid escape code at character 3 @1",
        ),
        (
            "return cjson.decode('\"\\\\ud800\"')",
            "!ERR user_script:1: Expected value but found invalid unicode escape code at character 2 @1",
        ),
        ("return cjson.decode('\"\\\\u00e9\\\\ud83d\\\\ude00\"')", "$6 é😀"),
        (
            "return cjson.decode('a\\0b')",
            "!ERR user_script:1: JSON parser does not support UTF-16 or UTF-32 @1",
        ),
        ("return tostring(cjson.decode('null') == cjson.null)", "$4 true"),
        ("return cjson.decode('{\"1\":2}')['1']", ":2"),
        ("return {cjson.encode_sparse_array(true,3,4)}", "*3 :1 :3 :4"),
        (
            "return cjson.encode_max_depth(0)",
            "!ERR user_script:1: bad argument #1 to 'encode_max_depth' (expected integer between 1 and 2147483647) @1",
        ),
        ("return type(cjson.new().encode)", "$8 function"),
    ]);
}

#[test]
fn cmsgpack_packs_and_unpacks() {
    check(&[
        ("return cmsgpack.unpack(cmsgpack.pack({1,'x',{a=-5}}))[3].a", ":-5"),
        (
            "for _,n in ipairs{0,127,128,255,256,65535,65536,2^31,2^32,2^53,-1,-32,-33,-128,-129,-32769,-2^31,-2^40,1.5,0.1} do if cmsgpack.unpack(cmsgpack.pack(n)) ~= n then return n end end return 'same'",
            "$4 same",
        ),
        (
            "for _,n in ipairs{0,31,32,255,256,65535,65536} do local s=string.rep('a',n) if cmsgpack.unpack(cmsgpack.pack(s)) ~= s then return n end end return 'same'",
            "$4 same",
        ),
        (
            "local t={} for i=1,70000 do t[i]=i end return #cmsgpack.unpack(cmsgpack.pack(t))",
            ":70000",
        ),
        (
            "return cmsgpack.pack()",
            "!ERR user_script:1: bad argument #0 to 'pack' (MessagePack pack needs input.) @1",
        ),
        ("return cmsgpack.unpack('\\193')", "!ERR user_script:1: Bad data format in input. @1"),
        ("return cmsgpack.unpack('\\146\\1')", "!ERR user_script:1: Missing bytes in input. @1"),
        (
            "return cmsgpack.unpack('\\221\\255\\255\\255\\255')",
            "!ERR user_script:1: Missing bytes in input. @1",
        ),
        (
            "return cmsgpack.unpack('\\129\\192\\1')",
            "!ERR user_script:1: Bad data format in input. @1",
        ),
        ("return {cmsgpack.unpack_one('\\1\\2')}", "*2 :1 :1"),
        ("return {cmsgpack.unpack_one('\\1\\2',1)}", "*2 :-1 :2"),
        ("return {cmsgpack.unpack_limit('\\1\\2\\3',2)}", "*3 :2 :1 :2"),
        (
            "return {cmsgpack.unpack_limit('\\1\\2\\3',2,9)}",
            "!ERR user_script:1: Start offset 9 greater than input length 3. @1",
        ),
        (
            "return {cmsgpack.unpack_one('\\1',-1)}",
            "!ERR user_script:1: Invalid request to unpack with offset of -1 and limit of 1. @1",
        ),
        ("return pcall(cmsgpack.unpack, string.rep('\\145', 100000))", "$-1"),
    ]);
}

#[test]
fn struct_packs_and_unpacks() {
    check(&[
        ("return struct.unpack('>I2', struct.pack('>I2',258))", ":258"),
        (
            "return struct.pack('z',1)",
            "!ERR user_script:1: bad argument #1 to 'pack' (invalid format option 'z') @1",
        ),
        (
            "return struct.pack('I33',1)",
            "!ERR user_script:1: integral size 33 is larger than limit of 32 @1",
        ),
        ("return struct.pack('!3I',1)", "!ERR user_script:1: alignment 3 is not a power of 2 @1"),
        (
            "return {struct.unpack('>I4','ab')}",
            "!ERR user_script:1: bad argument #2 to 'unpack' (data string too short) @1",
        ),
        ("return {struct.unpack('Bc0','\\3abc')}", "*2 $3 abc :5"),
        (
            "return {struct.unpack('c0','abc')}",
            "!ERR user_script:1: format 'c0' needs a previous size @1",
        ),
        ("return struct.size('>I2i4d')", ":14"),
        ("return struct.size('!I5')", ":9"),
        (
            "return struct.size('s')",
            "!ERR user_script:1: bad argument #1 to 'size' (option 's' has no fixed size) @1",
        ),
        (
            "return {struct.unpack('b','\\255',-1)}",
            "!ERR user_script:1: bad argument #2 to 'unpack' (data string too short) @1",
        ),
        (
            "return {struct.unpack('b','\\255',0)}",
            "!ERR user_script:1: bad argument #3 to 'unpack' (offset must be 1 or greater) @1",
        ),
        ("return struct.unpack('>l', struct.pack('>l',-1))", ":-1"),
        ("return struct.pack('I99999999999',1)", "!ERR user_script:1: integral size overflow @1"),
        (
            "return struct.pack('f')",
            "!ERR user_script:1: bad argument #2 to 'pack' (number expected, got nil) @1",
        ),
        (
            "return {struct.unpack('c99999999','a')}",
            "!ERR user_script:1: bad argument #2 to 'unpack' (data string too short) @1",
        ),
        (
            "return {struct.unpack('>!8BxI8','\\1\\0\\0\\0\\0\\0\\0\\0\\0\\0\\0\\0\\0\\0\\0\\0\\5')}",
            "*3 :1 :0 :17",
        ),
    ]);
}

#[test]
fn bit_operates_on_32_bit_integers() {
    check(&[
        (
            "return bit.tohex(-1)..bit.tohex(255,4)..bit.tohex(255,-4)..bit.tohex(1,0)",
            "$16 ffffffff00ff00FF",
        ),
        (
            "return bit.band()",
            "!ERR user_script:1: bad argument #1 to 'band' (number expected, got no value) @1",
        ),
        ("return bit.band('3',2)", ":2"),
        (
            "return {bit.bnot(5),bit.lshift(1,33),bit.arshift(-8,1),bit.rshift(-8,1),bit.rol(0x12345678,8),bit.bswap(0x12345678),bit.bxor(1,2,3,7)}",
            "*7 :-6 :2 :-4 :2147483644 :878082066 :2018915346 :7",
        ),
    ]);
}
